//! The table of `dmg pool query --vpools`.

use daos::VpoolEntry;
use daos_types::show_size;

use crate::output::table;

/// One row for each vpool.
pub fn rows(vpools: &[VpoolEntry]) -> String {
    let or_none =
        |text: Option<String>| text.filter(|text| !text.is_empty()).unwrap_or_else(|| "-".to_owned());
    let ranks = |ranks: &[u32]| or_none(Some(ranks.iter().map(u32::to_string).collect::<Vec<_>>().join(",")));
    let row = |vpool: &VpoolEntry| {
        vec![
            vpool.ordinal.to_string(),
            vpool.state.to_string(),
            or_none(vpool.bytes.map(show_size)),
            ranks(vpool.primary.as_slice()),
            ranks(&vpool.replicas),
            ranks(&vpool.in_sync),
        ]
    };
    let head = ["Vpool", "State", "Used", "Primary", "Replicas", "In sync"].map(str::to_owned).to_vec();
    table(&std::iter::once(head).chain(vpools.iter().map(row)).collect::<Vec<_>>())
}
