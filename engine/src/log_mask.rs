//! Log masks: DAOS's syntax (`ERR,vos=DEBUG`) and that of `tracing` (`daos_vos=debug,warn`), in any letter case.
//!
//! `tracing` takes an unknown word for a module's name, and then logs nothing. So every word is checked here.

/// The names of each level of `tracing`. DAOS has more levels: each maps to the level that hides none of its messages.
const LEVELS: [(&str, &[&str]); 6] = [
    ("trace", &["TRACE"]),
    ("debug", &["DEBUG", "DBUG"]),
    ("info", &["INFO"]),
    ("warn", &["NOTE", "NOTICE", "WARN"]),
    ("error", &["ERR", "ERROR", "CRIT", "ALRT", "FATAL", "EMRG", "EMIT"]),
    ("off", &["OFF", "DISABLED"]),
];

const COORDINATOR: &str = "daos_dsm_target::transaction::coordinator";
const DECISIONS: &str = "daos_dsm_target::transaction::decisions";
const NETWORK: &[&str] = &[
    "daos_xstream::rpc",
    "daos_xstream_local",
    "daos_xstream_network",
    "daos_xstream_ofi",
    "daos_xstream_socket",
];

/// DAOS's facilities, and the modules that do their work here.
const FACILITIES: [(&[&str], &[&str]); 16] = [
    (&["server"], &["daos_engine"]),
    (&["mgmt"], &["daos_dsm_control::system"]),
    (&["swim"], &["daos_dsm_control::system::membership"]),
    (&["rdb", "rsvc"], &["daos_dsm_rdb"]),
    (&["pool", "container"], &["daos_dsm_control::pool_service"]),
    (&["object"], &["daos_dsm_target::object", COORDINATOR, DECISIONS]),
    (&["dtx"], &[DECISIONS]),
    (&["vos"], &["daos_vos", "daos_umem", "daos_dsm_target", "daos_dsp_service::open_files"]),
    (&["csum"], &["daos_dsm_target::health::scrub"]),
    (&["bio"], &["daos_xstream::media", "daos_xstream_uring::media"]),
    (&["rebuild"], &["daos_dsr_service", "daos_parity"]),
    (&["security"], &["daos_xstream_secure"]),
    (&["client"], &["daos_dsm::client"]),
    (&["telem"], &["daos_engine::http"]),
    (&["crt", "rpc", "bulk", "hg"], NETWORK),
    // Nothing logs under these. Masks that were written for DAOS name them, such as `DEBUG,MEM=ERR`.
    (
        &[
            "array",
            "common",
            "corpc",
            "ctl",
            "dfs",
            "dfuse",
            "drpc",
            "duns",
            "external",
            "fi",
            "grp",
            "il",
            "iv",
            "kv",
            "lm",
            "mem",
            "misc",
            "placement",
            "st",
            "stack",
            "tests",
            "tree",
        ],
        &[],
    ),
];

/// The crates of an engine that a mask can name.
const CRATES: [&str; 22] = [
    "daos",
    "daos_dsm",
    "daos_dsm_control",
    "daos_dsm_rdb",
    "daos_dsm_target",
    "daos_dsp",
    "daos_dsp_service",
    "daos_dsr",
    "daos_dsr_service",
    "daos_engine",
    "daos_parity",
    "daos_types",
    "daos_umem",
    "daos_vos",
    "daos_xstream",
    "daos_xstream_local",
    "daos_xstream_network",
    "daos_xstream_ofi",
    "daos_xstream_secure",
    "daos_xstream_socket",
    "daos_xstream_uring",
    "glommio",
];

/// Why a mask is refused.
#[derive(Debug)]
pub struct BadMask {
    /// What is wrong.
    pub what: String,
    /// What to write instead.
    pub remedy: String,
}

/// Translates a mask into a filter of `tracing`. Modules that the mask does not cover log errors, as in DAOS.
pub fn to_filter(mask: &str) -> Result<String, BadMask> {
    let mut base = "error";
    let mut directives = String::new();
    for part in mask.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        if let Some(level) = level_of(part) {
            base = level;
            continue;
        }
        // `tracing` allows `module[span{field=value}]=level`.
        let (selector, level) = match part.rsplit_once('=').filter(|_| !part.ends_with(']')) {
            Some((selector, "")) => (selector, "trace"),
            Some((selector, level)) => (selector, level_of(level.trim()).ok_or_else(|| no_level(level))?),
            None => (part, "trace"),
        };
        let (name, span) = selector.split_at(selector.find('[').unwrap_or(selector.len()));
        let lowercase = name.trim().to_ascii_lowercase();
        let is_alone = selector == part;
        let facility = FACILITIES.iter().find(|(names, _)| names.contains(&&*lowercase));
        let modules = match facility {
            Some((_, modules)) if !is_alone => modules,
            _ if is_module(&lowercase) || name.is_empty() && !span.is_empty() => &[&*lowercase][..],
            _ if is_alone => return Err(no_level(name)),
            _ => return Err(no_facility(name)),
        };
        directives.extend(modules.iter().map(|module| format!(",{module}{span}={level}")));
    }
    let filter = format!("{base}{directives}");
    match tracing_subscriber::EnvFilter::try_new(&filter) {
        Ok(_) => Ok(filter),
        Err(error) => {
            Err(BadMask { what: format!("{mask:?}: {error}"), remedy: format!("write {EXAMPLES}") })
        }
    }
}

const EXAMPLES: &str = "a mask such as INFO or ERR,rdb=DEBUG";

fn level_of(word: &str) -> Option<&'static str> {
    match word.parse::<usize>() {
        // `tracing` counts from 0 for off to 5 for trace.
        Ok(number) => LEVELS.iter().rev().nth(number),
        Err(_) => LEVELS.iter().find(|(_, names)| names.iter().any(|name| name.eq_ignore_ascii_case(word))),
    }
    .map(|(level, _)| *level)
}

/// Whether the name selects anything. `tracing` compares prefixes, so `daos_ds` selects all crates of DSM, DSR and DSP.
fn is_module(name: &str) -> bool {
    let mut crates = CRATES.iter();
    match name.split_once("::") {
        Some((first, _)) => crates.any(|known| *known == first),
        None => name.len() >= "daos".len() && crates.any(|known| known.starts_with(name)),
    }
}

fn no_level(word: &str) -> BadMask {
    let known = LEVELS.map(|(_, names)| names.join(", ")).join(", ");
    BadMask {
        what: format!("{word:?} is not a log level"),
        remedy: format!("write one of {known}, or {EXAMPLES}"),
    }
}

fn no_facility(word: &str) -> BadMask {
    let facilities = FACILITIES.map(|(names, _)| names.join(", ")).join(", ");
    BadMask {
        what: format!("{word:?} is not a log facility"),
        remedy: format!("write one of {facilities}, or a crate: {}", CRATES.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masks_of_daos_and_of_tracing_are_understood() {
        for (masks, filter) in [
            (&["ERR", "err", "Error", "CRIT", "alrt", "FATAL", "EMRG", "EMIT", "1", ""][..], "error"),
            (&["NOTE", "notice", "WARN"], "warn"),
            (&["DBUG", "debug", "4", "DEBUG,MEM=ERR"], "debug"),
            (&["DISABLED", "off", "0"], "off"),
            (&["ERR,RDB=DEBUG", " err , rdb = dbug ,", "rdb=debug"], "error,daos_dsm_rdb=debug"),
            (&["daos_vos=debug,warn", "WARN,DAOS_VOS=DEBUG"], "warn,daos_vos=debug"),
            (&["daos_dsm::client=info"], "error,daos_dsm::client=info"),
            (&["info,daos_ds=off"], "info,daos_ds=off"),
            (&["[{pool}]=DBUG"], "error,[{pool}]=debug"),
            (&["daos[{rank=1}]"], "error,daos[{rank=1}]=trace"),
        ] {
            for mask in masks {
                assert_eq!(to_filter(mask).unwrap(), filter, "{mask:?}");
            }
        }
    }

    #[test]
    fn an_unknown_word_is_refused_with_the_known_ones() {
        for (mask, word, known) in [
            ("INOF", "INOF", "NOTICE"),
            ("info,d", "d", "NOTICE"),
            ("vos", "vos", "ERR,rdb=DEBUG"),
            ("6", "6", "TRACE"),
            ("vos=loud", "loud", "DBUG"),
            ("ERR,voss=DEBUG", "voss", "rebuild"),
            ("doas_vos::tree=debug", "doas_vos::tree", "daos_vos"),
            ("daos_dsm_service::system=debug", "daos_dsm_service::system", "daos_dsm_control"),
            ("=debug", "", "daos_vos"),
            ("daos[x=debug", "daos[x=debug", "INFO"),
        ] {
            let BadMask { what, remedy } = to_filter(mask).unwrap_err();
            assert!(
                what.starts_with(&format!("{word:?}")) && remedy.contains(known),
                "{mask}: {what}; {remedy}"
            );
        }
    }

    /// A facility would fall silent if its module were renamed.
    #[test]
    fn facilities_lead_to_modules_that_exist() {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for module in FACILITIES.iter().flat_map(|(_, modules)| modules.iter().copied()) {
            let (name, path) = module.split_once("::").unwrap_or((module, "lib"));
            let folder = match name {
                "daos_umem" => "vos/umem".to_owned(),
                "daos_parity" => "dsr/parity".to_owned(),
                _ => name["daos_".len()..].replace('_', "/"),
            };
            let source = root.join(folder).join("src").join(path.replace("::", "/"));
            assert!(
                is_module(module) && (source.is_dir() || source.with_extension("rs").is_file()),
                "{module}"
            );
        }
    }
}
