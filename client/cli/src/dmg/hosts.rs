//! Lists of hosts on the command line, as Slurm and pdsh write them: `node[01-20,25],login1`.

use std::{collections::BTreeSet, str::FromStr};

/// More than any system has machines. A mistyped range must not take all memory.
const HOSTS_MAX: usize = 10_000;
/// The longest name of the DNS.
const NAME_BYTES_MAX: usize = 253;

/// Host names or addresses, each once, in their order. Never empty. None looks like an option, or means anything to a shell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostList(pub Vec<String>);

impl FromStr for HostList {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (mut hosts, mut pattern, mut in_brackets) = (Vec::new(), String::new(), false);
        for next in text.chars() {
            in_brackets = next == '[' || in_brackets && next != ']';
            if in_brackets || next != ',' && !next.is_whitespace() {
                pattern.push(next);
            } else if !pattern.is_empty() {
                expand("", &std::mem::take(&mut pattern), &mut hosts)?;
            }
        }
        if !pattern.is_empty() || hosts.is_empty() {
            expand("", &pattern, &mut hosts)?;
        }
        let mut seen = BTreeSet::new();
        hosts.retain(|host| seen.insert(host.clone()));
        Ok(Self(hosts))
    }
}

fn misfit(what: &str) -> String {
    format!("{what:?} is no host and no rising range; write hosts such as 'node[01-20,25],login1'")
}

/// Adds the hosts whose names are `start`, followed by what `pattern` stands for.
fn expand(start: &str, pattern: &str, hosts: &mut Vec<String>) -> Result<(), String> {
    if start.len() + pattern.find('[').unwrap_or(pattern.len()) > NAME_BYTES_MAX {
        return Err(format!("a host's name has at most {NAME_BYTES_MAX} bytes"));
    }
    let Some((before, rest)) = pattern.split_once('[') else {
        return add(format!("{start}{pattern}"), hosts);
    };
    let (ranges, after) = rest.split_once(']').ok_or_else(|| misfit(pattern))?;
    for range in ranges.split(',').map(str::trim) {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (first, last) = (first.trim(), last.trim());
        let numbers = match (first.parse::<u32>(), last.parse::<u32>()) {
            (Ok(first), Ok(last)) if first <= last => first..=last,
            _ => return Err(misfit(range)),
        };
        let width = first.len().min(NAME_BYTES_MAX);
        for number in numbers {
            expand(&format!("{start}{before}{number:0width$}"), after, hosts)?;
        }
    }
    Ok(())
}

fn add(host: String, hosts: &mut Vec<String>) -> Result<(), String> {
    let is_plain = |next: char| next.is_ascii_alphanumeric() || "-_.:".contains(next);
    if host.is_empty() || host.starts_with('-') || !host.chars().all(is_plain) {
        return Err(misfit(&host));
    }
    if hosts.len() == HOSTS_MAX {
        return Err(format!("these are over {HOSTS_MAX} hosts"));
    }
    hosts.push(host);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_read_as_people_type_them() {
        for (text, hosts) in [
            ("node[08-10,3]", "node08 node09 node10 node3"),
            (" a, b\nc,a, ", "a b c"),
            ("r[1-2]n[1, 3].lab,10.0.0.[9 - 10]", "r1n1.lab r1n3.lab r2n1.lab r2n3.lab 10.0.0.9 10.0.0.10"),
        ] {
            assert_eq!(text.parse::<HostList>().map(|list| list.0.join(" ")), Ok(hosts.to_owned()));
        }
    }

    #[test]
    fn what_is_no_host_is_refused() {
        let refusal = |text: &str| text.parse::<HostList>().expect_err(text);
        for text in
            ["", ",", "n[3-1]", "n[1", "n1]", "n[]", "n[a]", "-oProxyCommand", "a,-b", "a;b", "$(a)", "u@a"]
        {
            assert!(refusal(text).contains("node[01-20,25]"), "{text}");
        }
        assert!(refusal("n[0-4294967295][0-4294967295]").contains("over 10000"));
        assert!(refusal(&"[1]".repeat(100_000)).contains("253 bytes"));
    }
}
