//! `dmg pool get-prop` and `set-prop`, and the `--properties` of a new pool.

use daos::{Client, PoolProperties, PoolProperty, Redundancy};
use daos_program::output::{Answer, Failure, table};

/// A property with its value, as `NAME:VALUE` gives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    RdFac(u8),
    VpoolsPerTarget(u8),
}

/// Parses `NAME:VALUE`, as people type it.
pub fn parse(text: &str) -> Result<Setting, String> {
    let (name, value) = text.split_once([':', '=']).ok_or("write NAME:VALUE, such as rd_fac:1")?;
    let number = |least, most| value.trim().parse().ok().filter(|number| (least..=most).contains(number));
    match name.trim().replace('-', "_").to_ascii_lowercase().as_str() {
        "rd_fac" | "rf" => number(0, Redundancy::RD_FAC_MAX).map(Setting::RdFac).ok_or_else(|| {
            format!(
                "rd_fac is the number of engines that may fail at once, from 0 to {}",
                Redundancy::RD_FAC_MAX
            )
        }),
        "vpools_per_target" => {
            number(1, Redundancy::VPOOLS_PER_TARGET_MAX).map(Setting::VpoolsPerTarget).ok_or_else(|| {
                format!("vpools_per_target is a number from 1 to {}", Redundancy::VPOOLS_PER_TARGET_MAX)
            })
        }
        _ => Err(format!("a pool has no property {name:?}; there are rd_fac and vpools_per_target")),
    }
}

/// The same, for a pool that exists.
pub fn parse_change(text: &str) -> Result<PoolProperty, String> {
    match parse(text)? {
        Setting::RdFac(rd_fac) => Ok(PoolProperty::RdFac(rd_fac)),
        Setting::VpoolsPerTarget(_) => {
            Err("vpools_per_target is fixed when a pool is made; only rd_fac can be changed".to_owned())
        }
    }
}

/// The redundancy of a new pool. `None`: it gets the `copies` of its engines.
pub fn redundancy(settings: &[Setting]) -> Result<Option<Redundancy>, Failure> {
    let (mut rd_fac, mut vpools_per_target) = (None, None);
    for setting in settings {
        let (name, place, value) = match *setting {
            Setting::RdFac(value) => ("rd_fac", &mut rd_fac, value),
            Setting::VpoolsPerTarget(value) => ("vpools_per_target", &mut vpools_per_target, value),
        };
        if place.replace(value).is_some_and(|earlier| earlier != value) {
            return Err(Failure::new(22, format!("{name} is given twice, with different values")));
        }
    }
    if rd_fac.is_none() && vpools_per_target.is_some() {
        let text = "vpools_per_target needs an rd_fac, as in --properties rd_fac:1,vpools_per_target:4";
        return Err(Failure::new(22, text));
    }
    Ok(rd_fac.map(|rd_fac| {
        let mut redundancy = Redundancy::new(rd_fac);
        redundancy.vpools_per_target = vpools_per_target;
        redundancy
    }))
}

/// What an `rd_fac` means.
pub fn meaning(rd_fac: u8) -> String {
    match rd_fac {
        0 => "one replica; no engine may fail".to_owned(),
        1 => "2 replicas; any one engine may fail".to_owned(),
        _ => {
            format!("{} replicas; the data outlasts the loss of any {rd_fac} engines", u32::from(rd_fac) + 1)
        }
    }
}

pub async fn get(client: &Client, pool: &str) -> Result<Answer, Failure> {
    let properties = client.pool_properties(pool).await?;
    Ok(Answer::new(properties, rows(properties)))
}

pub async fn set(client: &Client, pool: &str, change: PoolProperty, force: bool) -> Result<Answer, Failure> {
    let before = client.pool_properties(pool).await?;
    let after = client.pool_set_property(pool, change, force).await?;
    let mut text = rows(after);
    if after.rd_fac != before.rd_fac {
        let work = if after.rd_fac > before.rd_fac { "added" } else { "removed" };
        text += &format!(
            "replicas are {work} in the background: dmg pool rebuild status {pool} says how far that is\n"
        );
    }
    if after.rd_fac > before.rd_fac && before.rd_fac > 0 {
        text += "encoded files keep their parity, and survive no more failures than before\n";
    }
    Ok(Answer::new(after, text))
}

fn rows(properties: PoolProperties) -> String {
    let PoolProperties { rd_fac, vpools_per_target, is_rebuild_stopped, .. } = properties;
    let rows = [
        ["Name", "Value"].map(str::to_owned),
        ["rd_fac".to_owned(), format!("{rd_fac} ({})", meaning(rd_fac))],
        ["vpools_per_target".to_owned(), vpools_per_target.to_string()],
    ];
    let stopped =
        if is_rebuild_stopped { "repairs and moves are stopped until dmg pool rebuild start\n" } else { "" };
    table(&rows.map(Vec::from)) + stopped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_are_read_as_people_type_them() {
        for text in ["rd_fac:2", "RD-FAC=2", " rd_fac : 2 ", "rf:2"] {
            assert_eq!(parse(text), Ok(Setting::RdFac(2)), "{text}");
        }
        assert_eq!(parse("vpools-per-target:16"), Ok(Setting::VpoolsPerTarget(16)));
        for value in ["", "-1", "6", "256", "1.5", "one"] {
            assert!(parse(&format!("rd_fac:{value}")).is_err_and(|text| text.contains("0 to 5")), "{value}");
        }
        assert!(parse("vpools_per_target:0").is_err_and(|text| text.contains("1 to 16")));
        assert!(parse("copies:1").is_err_and(|text| text.contains("rd_fac")));
        assert!(parse_change("vpools_per_target:2").is_err_and(|text| text.contains("fixed")));
    }

    #[test]
    fn settings_of_a_new_pool_agree() {
        use Setting::{RdFac, VpoolsPerTarget};
        assert_eq!(redundancy(&[]).unwrap(), None);
        let both = redundancy(&[VpoolsPerTarget(3), RdFac(1), RdFac(1)]).unwrap().unwrap();
        assert_eq!((both.rd_fac, both.vpools_per_target), (1, Some(3)));
        assert!(redundancy(&[RdFac(1), RdFac(2)]).is_err());
        assert!(redundancy(&[VpoolsPerTarget(3)]).is_err());
    }
}
