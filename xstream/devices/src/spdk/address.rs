//! Transport IDs. SPDK's own parser ignores unknown keys, so a misspelt `ns` would select another namespace.

use std::{collections::BTreeMap, ffi::CString, fmt, str::FromStr};

const KEYS: [&str; 7] = ["trtype", "adrfam", "traddr", "trsvcid", "subnqn", "hostnqn", "ns"];
/// The longest NVMe qualified name.
const VALUE_BYTES_MAX: usize = 223;

/// The address of a namespace, such as `trtype:TCP traddr:192.0.2.7 subnqn:nqn.2026-01.org.example:a ns:2`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NvmeAddress {
    pub(super) transport_id: CString,
    pub(super) host: Option<String>,
    pub(super) namespace: u32,
    is_pcie: bool,
}

impl NvmeAddress {
    /// Whether the controller is in this machine.
    pub fn is_pcie(&self) -> bool {
        self.is_pcie
    }
}

/// With the defaults written out, and the keys in a fixed order.
impl fmt::Display for NvmeAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ns:{}", self.transport_id.to_string_lossy(), self.namespace)?;
        self.host.iter().try_for_each(|host| write!(f, " hostnqn:{host}"))
    }
}

impl FromStr for NvmeAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut values = BTreeMap::new();
        for word in text.split_whitespace() {
            let (key, value) = word
                .split_once(':')
                .filter(|(key, _)| KEYS.contains(key))
                .ok_or_else(|| format!("{word:?} has none of the keys {}", KEYS.join(", ")))?;
            if !(1..=VALUE_BYTES_MAX).contains(&value.len()) || value.contains('\0') {
                return Err(format!("`{key}` needs 1 to {VALUE_BYTES_MAX} bytes of text"));
            }
            if values.insert(key, value).is_some() {
                return Err(format!("`{key}` is given twice"));
            }
        }
        let needed = |key| values.get(key).copied().ok_or_else(|| format!("`{key}` is missing"));
        let family = if needed("traddr")?.contains(':') { "IPv6" } else { "IPv4" };
        let written = needed("trtype")?;
        let transport = ["PCIe", "TCP", "RDMA"].into_iter().find(|name| name.eq_ignore_ascii_case(written));
        let transport = transport.ok_or("`trtype` is not PCIe, TCP or RDMA")?;
        let is_pcie = transport == "PCIe";
        if !is_pcie {
            needed("subnqn")?;
            values.entry("adrfam").or_insert(family);
            values.entry("trsvcid").or_insert("4420");
        }
        values.insert("trtype", transport);
        let namespace = values.remove("ns").unwrap_or("1").parse().map_err(|_| "`ns` is no number")?;
        let host = values.remove("hostnqn").map(str::to_owned);
        let words: Vec<_> =
            KEYS.iter().filter_map(|key| Some(format!("{key}:{}", values.get(key)?))).collect();
        let transport_id = CString::new(words.join(" ")).expect("no value has a NUL");
        Ok(Self { transport_id, host, namespace, is_pcie })
    }
}
