//! The table of `dmg pool query --vpools`.

use daos::{CopyProgress, VpoolEntry};
use daos_program::output::table;
use daos_types::show_size;

/// One row for each vpool.
pub fn rows(vpools: &[VpoolEntry]) -> String {
    let or_none =
        |text: Option<String>| text.filter(|text| !text.is_empty()).unwrap_or_else(|| "-".to_owned());
    let ranks = |ranks: &[u32]| or_none(Some(ranks.iter().map(u32::to_string).collect::<Vec<_>>().join(",")));
    let has_resyncs = vpools.iter().any(|vpool| vpool.resync.is_some());
    let has_levels = vpools.iter().any(|vpool| vpool.rd_fac != vpools[0].rd_fac);
    let row = |vpool: &VpoolEntry| {
        let mut row = vec![
            vpool.ordinal.to_string(),
            vpool.state.to_string(),
            or_none(vpool.bytes.map(show_size)),
            ranks(vpool.primary.as_slice()),
            ranks(&vpool.replicas),
            ranks(&vpool.in_sync),
        ];
        row.extend(has_levels.then(|| vpool.rd_fac.to_string()));
        row.extend(has_resyncs.then(|| or_none(vpool.resync.map(resync))));
        row
    };
    let mut head = ["Vpool", "State", "Used", "Primary", "Replicas", "In sync"].map(str::to_owned).to_vec();
    head.extend(has_levels.then(|| "rd_fac".to_owned()));
    head.extend(has_resyncs.then(|| "Resync".to_owned()));
    table(&std::iter::once(head).chain(vpools.iter().map(row)).collect::<Vec<_>>())
}

/// How far a resync is, and how fast.
pub fn resync(CopyProgress { done, bytes, elapsed_ms }: CopyProgress) -> String {
    let Some(percent) = (u128::from(done.min(bytes)) * 100).checked_div(bytes.into()) else {
        return "starting".to_owned();
    };
    let rate = done.saturating_mul(1000).checked_div(elapsed_ms).filter(|rate| *rate > 0);
    let speed = rate.map(|rate| {
        format!(" at {}/s, {} s left", show_size(rate), bytes.saturating_sub(done).div_ceil(rate))
    });
    format!("{percent} % of {}{}", show_size(bytes), speed.unwrap_or_default())
}
