//! Masks that name modules as earlier releases did. Each selects the same log statements as it did then.
//!
//! One former module may be several now, and a folder may hold modules that were apart. So no prefix is translated: each module
//! that has moved gets a directive of its own, with the level that the mask gives to its former name.

use std::collections::BTreeSet;

use super::Directive;

/// Modules that log, as masks for releases up to 0.2.0 name them, and their names in 0.3.0. The first match counts.
const BEFORE_0_3_0: [(&str, &str); 12] = [
    ("daos_dsm::pool_service", "daos_dsm_service::pool_service"),
    ("daos_dsm::rdb", "daos_dsm_service::rdb"),
    ("daos_dsm::system::table::upgrade", "daos_dsm_service::system::table::migration"),
    ("daos_dsm::system", "daos_dsm_service::system"),
    ("daos_dsm::target::far", "daos_dsm_service::target::transaction::participant"),
    ("daos_dsm::target::object::coordinator", "daos_dsm_service::target::transaction::coordinator"),
    ("daos_dsm::target::object::decisions", "daos_dsm_service::target::transaction::decisions"),
    ("daos_dsm::target::object", "daos_dsm_service::target::transaction"),
    ("daos_dsm::target::users", "daos_dsp_service::open_files::users"),
    ("daos_dsm::target", "daos_dsm_service::target"),
    ("daos_dsp::service", "daos_dsp_service::leases"),
    ("daos_dsr::copies", "daos_dsr_service::copies"),
];

/// Crates that masks for earlier releases name, and that are gone.
pub(super) const CRATES: [&str; 1] = ["daos_dsm_service"];

/// The name that a module of an earlier release had in 0.3.0. Any other name stays.
pub(super) fn name_in_0_3_0(module: String) -> String {
    let renamed = |(old, new): &(&str, &str)| Some(format!("{new}{}", module.strip_prefix(old)?));
    BEFORE_0_3_0.iter().find_map(renamed).unwrap_or(module)
}

/// The modules that log and have moved since 0.3.0: the present name of each, and the former one.
pub(super) fn moved() -> impl Iterator<Item = (&'static str, &'static str)> {
    let rows = include_str!("moved.txt").lines().filter(|line| !line.starts_with('#'));
    rows.filter_map(|row| row.split_once(' '))
}

/// The directives to add to a mask for the former names in it. `base` is the level of modules that it does not name.
pub(super) fn for_moved_modules(mask: &[Directive], base: &'static str) -> Vec<Directive> {
    let is_former = |directive: &&Directive| {
        moved().any(|(now, former)| directive.selects(former) && !directive.selects(now))
    };
    let spans: BTreeSet<&str> = mask.iter().filter(is_former).map(|directive| &*directive.span).collect();
    let mut added = Vec::new();
    for span in spans {
        for (now, former) in moved() {
            // As in `tracing`, the directive that leaves least of a name unmatched wins, and of equal ones the last.
            let unmatched = |directive: &Directive| {
                let name = [former, now].into_iter().find(|name| directive.selects(name))?;
                Some((name.len() - directive.module.len(), directive.level))
            };
            let matches = mask.iter().rev().filter(|directive| directive.span == span).filter_map(unmatched);
            let level = matches.min_by_key(|(rest, _)| *rest).map(|(_, level)| level);
            if let Some(level) = level.or(span.is_empty().then_some(base)) {
                added.push(Directive { module: now.to_owned(), span: span.to_owned(), level });
            }
        }
    }
    added
}

#[cfg(test)]
mod tests {
    use super::{super::to_filter, *};

    /// The level that `tracing` gives to a module: that of the last directive with the longest prefix.
    fn level<'a>(filter: &'a str, module: &str) -> &'a str {
        let directives =
            filter.split(',').map(|directive| directive.split_once('=').unwrap_or(("", directive)));
        directives
            .filter(|(prefix, _)| module.starts_with(prefix))
            .max_by_key(|(prefix, _)| prefix.len())
            .unwrap()
            .1
    }

    /// Checks that `mask` gives each module the level that the filter `then` gave to its former name.
    fn check(mask: &str, then: &str) {
        let filter = to_filter(mask).unwrap();
        for (now, former) in moved() {
            assert_eq!(level(&filter, now), level(then, former), "{mask}: {now}, which was {former}");
        }
    }

    #[test]
    fn each_former_name_selects_the_same_modules() {
        let prefixes = |(_, former): (_, &'static str)| {
            former.match_indices("::").map(|(end, _)| &former[..end]).chain([former])
        };
        let names: BTreeSet<_> = moved().flat_map(prefixes).chain(["daos", "daos_dsm", "daos_dsr"]).collect();
        assert!(names.len() > 50);
        for name in &names {
            let mask = format!("warn,{name}=debug");
            check(&mask, &mask);
            for outer in names.iter().filter(|outer| name.starts_with(**outer)) {
                for mask in
                    [format!("warn,{outer}=debug,{name}=off"), format!("warn,{name}=trace,{outer}=info")]
                {
                    check(&mask, &mask);
                }
            }
        }
    }

    #[test]
    fn each_facility_selects_the_same_modules() {
        for (facility, modules) in [
            ("mgmt", "system"),
            ("swim", "system::features system::joining system::leaving system::notices"),
            ("rdb", "rdb"),
            ("pool", "pool_service"),
            ("object", "target::object target::transaction::coordinator target::transaction::decisions"),
            ("dtx", "target::transaction::decisions"),
            ("vos", "target"),
            ("csum", "target::scrub"),
        ] {
            let then: String =
                modules.split(' ').map(|name| format!(",daos_dsm_service::{name}=debug")).collect();
            check(&format!("{facility}=DEBUG"), &format!("error{then}"));
        }
        check("rebuild=DEBUG", "error,daos_dsr_service::copies=debug");
    }

    #[test]
    fn names_of_before_0_3_0_select_the_same_modules() {
        check("daos_dsr::copies::sender=info", "error,daos_dsr_service::copies::sender=info");
        for mask in ["daos_dsm_service::system", "daos_dsm::system", "daos_dsm::system="] {
            check(mask, "error,daos_dsm_service::system=trace");
        }
    }

    #[test]
    fn a_span_narrows_a_former_name() {
        let filter = to_filter("daos_dsm_service::rdb[{pool}]=debug").unwrap();
        assert!(filter.contains(",daos_dsm_rdb::group::member[{pool}]=debug"), "{filter}");
        assert!(!filter.contains("daos_dsm_target"), "{filter}");
    }
}
