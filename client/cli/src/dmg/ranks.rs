//! Lists of ranks on the command line: `0,2`, `0-3,7` or, as the original DAOS prints them, `[0-3,7]`.

use std::str::FromStr;

/// More than any system has engines. A mistyped range must not take all memory.
const RANKS_MAX: usize = 65_536;

/// The ranks of one argument. Never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RankList(Vec<u32>);

/// The ranks of all arguments, in their order.
pub fn all(lists: &[RankList]) -> Vec<u32> {
    lists.iter().flat_map(|list| &list.0).copied().collect()
}

impl FromStr for RankList {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let parts = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        let mut ranks = Vec::new();
        for part in parts.split(',') {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            match (first.trim().parse::<u32>(), last.trim().parse::<u32>()) {
                (Ok(first), Ok(last)) if first <= last => ranks.extend((first..=last).take(RANKS_MAX + 1)),
                _ => {
                    return Err(format!(
                        "{part:?} is no rank and no rising range; write ranks such as 0-3,7"
                    ));
                }
            }
            if ranks.len() > RANKS_MAX {
                return Err(format!("these are over {RANKS_MAX} ranks; dmg system query lists the ranks"));
            }
        }
        Ok(Self(ranks))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranks_are_read_as_people_type_them() {
        for text in ["0,1,2,7", "0-2,7", "[0-2,7]", " 0 - 2, 7-7 "] {
            assert_eq!(text.parse(), Ok(RankList(vec![0, 1, 2, 7])), "{text}");
        }
        for text in ["", "[]", "1,", "3-1", "-1", "1-", "1-2-3", "[1", "one", "4294967296"] {
            assert!(text.parse::<RankList>().is_err_and(|why| why.contains("0-3,7")), "{text}");
        }
        assert!("0-4294967295".parse::<RankList>().is_err_and(|why| why.contains("over 65536")));
    }
}
