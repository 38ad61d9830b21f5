//! The hard quotas of a pool, as a table and as JSON.

use std::collections::BTreeMap;

use daos::{QuotaAmount, QuotaSubject, QuotaUse};
use daos_types::show_size;
use serde_json::{Value, json};

use crate::{
    accounts::names_of,
    output::{Answer, table},
};

/// How much metadata users hold, and may.
pub type Budgets = BTreeMap<QuotaSubject, QuotaAmount>;

/// A table of use and limits, and the same as JSON.
pub fn shown(pool: &str, quotas: &[QuotaUse], budgets: &Budgets) -> Answer {
    let ids = |of: fn(QuotaSubject) -> Option<u32>| quotas.iter().filter_map(move |quota| of(quota.subject));
    let users = names_of(
        "passwd",
        ids(|subject| if let QuotaSubject::User(uid) = subject { Some(uid) } else { None }),
    );
    let groups = names_of(
        "group",
        ids(|subject| if let QuotaSubject::Group(gid) = subject { Some(gid) } else { None }),
    );
    let has_budgets = !budgets.is_empty();
    let head = ["for", "name", "used", "history", "quota", "containers", "handles"].into_iter();
    let head = head.chain(has_budgets.then_some("metadata")).chain([""]);
    let (mut rows, mut entries) = (vec![head.map(str::to_owned).collect::<Vec<_>>()], Vec::new());
    for quota in quotas {
        let (kind, id, name) = match quota.subject {
            QuotaSubject::User(uid) => ("user", json!(uid), users.get(&uid).cloned()),
            QuotaSubject::Group(gid) => ("group", json!(gid), groups.get(&gid).cloned()),
            QuotaSubject::Container(uuid) => {
                ("container", json!(uuid), quota.label.as_ref().map(ToString::to_string))
            }
            QuotaSubject::DefaultUser => ("default-user", Value::Null, None),
            _ => ("default-group", Value::Null, None),
        };
        let shown_name = name.clone().unwrap_or_else(|| match &id {
            Value::Null => "-".to_owned(),
            Value::String(uuid) => uuid.clone(),
            number => number.to_string(),
        });
        let budget = budgets.get(&quota.subject);
        let metadata = has_budgets.then(|| metadata_cell(quota.subject, budget));
        rows.push([vec![kind.to_owned(), shown_name], cells(quota, metadata)].concat());
        entries.push(json!({
            "kind": kind, "id": id, "name": name, "bytes": quota.bytes, "history_bytes": quota.history_bytes,
            "containers": quota.containers, "handles": quota.handles, "metadata": budget,
        }));
    }
    Answer::new(json!({ "pool": pool, "quotas": entries }), table(&rows))
}

fn metadata_cell(subject: QuotaSubject, budget: Option<&QuotaAmount>) -> String {
    let Some(QuotaAmount { used, limit, .. }) = budget else { return "-".to_owned() };
    match (subject, limit.map(show_size)) {
        (QuotaSubject::DefaultUser, limit) => limit.unwrap_or_else(|| "none".to_owned()),
        (_, Some(limit)) => format!("{} of {limit}", show_size(*used)),
        (_, None) => show_size(*used),
    }
}

/// The cells of a row after the name.
fn cells(quota: &QuotaUse, metadata: Option<String>) -> Vec<String> {
    let QuotaUse { subject, bytes, history_bytes, containers, handles, .. } = *quota;
    let is_default = matches!(subject, QuotaSubject::DefaultUser | QuotaSubject::DefaultGroup);
    let held = |bytes| if is_default { "-".to_owned() } else { show_size(bytes) };
    let count = |amount: QuotaAmount| match amount.limit {
        None if is_default => "none".to_owned(),
        None => amount.used.to_string(),
        Some(limit) if is_default => limit.to_string(),
        Some(limit) => format!("{} of {limit}", amount.used),
    };
    let limit = match bytes.limit {
        Some(limit) if bytes.is_inherited => format!("{} (default)", show_size(limit)),
        Some(limit) => show_size(limit),
        None => "none".to_owned(),
    };
    let (containers, handles) = match subject {
        QuotaSubject::User(_) | QuotaSubject::DefaultUser => (count(containers), count(handles)),
        QuotaSubject::Group(_) => (count(containers), "-".to_owned()),
        _ => ("-".to_owned(), "-".to_owned()),
    };
    let state = match bytes.limit.filter(|_| !is_default).map(|limit| (bytes.used - history_bytes, limit)) {
        Some((used, limit)) if used >= limit => "full",
        Some((used, limit)) if used >= limit - limit / 10 => "nearly full",
        _ => "",
    };
    let first = [held(bytes.used), held(history_bytes), limit, containers, handles];
    first.into_iter().chain(metadata).chain([state.to_owned()]).collect()
}
