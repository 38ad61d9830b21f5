//! With the feature `spdk`: generates bindings from the headers of an installed SPDK, and links its static libraries.

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    #[cfg(feature = "spdk")]
    spdk::bind();
}

#[cfg(feature = "spdk")]
mod spdk {
    use std::{collections::BTreeSet, env, path::PathBuf};

    const PACKAGES: [&str; 4] = ["spdk_nvme", "spdk_env_dpdk", "spdk_sock_posix", "spdk_syslibs"];
    const FUNCTIONS: [&str; 6] = [
        "spdk_(env_opts_init|env_init|dma_zmalloc|dma_free|log_set_level|log_set_print_level)",
        "spdk_nvme_(transport_id_parse|connect|detach_async|detach_poll_async)",
        "spdk_nvme_(qpair_process_completions|cpl_get_status_string)",
        "spdk_nvme_ctrlr_(get_default_ctrlr_opts|get_ns|process_admin_completions|fail|(alloc|free)_io_qpair)",
        "spdk_nvme_ns_(is_active|get_(size|sector_size|md_size|flags|csi|max_io_xfer_size))",
        "spdk_nvme_ns_cmd_(read|write|flush|write_zeroes)",
    ];

    pub fn bind() {
        let packages = PACKAGES.map(|name| {
            pkg_config::Config::new().statik(true).cargo_metadata(false).probe(name).unwrap_or_else(|error| {
                panic!("the feature `spdk` needs SPDK: install it, and set PKG_CONFIG_PATH (docs/spdk.md)\n{error}")
            })
        });
        for path in BTreeSet::from_iter(packages.iter().flat_map(|package| &package.link_paths)) {
            println!("cargo:rustc-link-search=native={}", path.display());
        }
        let (own, others): (BTreeSet<_>, BTreeSet<_>) = packages
            .iter()
            .flat_map(|package| &package.libs)
            .partition(|name| name.starts_with("spdk_") || name.starts_with("rte_"));
        // Transports and drivers register themselves by constructors, which no symbol refers to.
        own.iter().for_each(|name| println!("cargo:rustc-link-lib=static:+whole-archive,-bundle={name}"));
        others.iter().for_each(|name| println!("cargo:rustc-link-lib={name}"));

        bindgen::Builder::default()
            .header_contents("spdk.h", "#include <spdk/log.h>\n#include <spdk/nvme.h>\n")
            .clang_args(packages[0].include_paths.iter().map(|path| format!("-I{}", path.display())))
            .parse_callbacks(Box::new(bindgen::CargoCallbacks::new().rerun_on_header_files(false)))
            .generate_comments(false)
            .derive_default(true)
            .prepend_enum_name(false)
            .wrap_unsafe_ops(true)
            .allowlist_function(FUNCTIONS.join("|"))
            .allowlist_type("spdk_nvme_ns_flags")
            .allowlist_var("SPDK_NVME_IO_FLAGS_FORCE_UNIT_ACCESS")
            .generate()
            .expect("bindings of SPDK's headers (needs libclang)")
            .write_to_file(PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR")).join("spdk.rs"))
            .expect("the bindings in OUT_DIR");
    }
}
