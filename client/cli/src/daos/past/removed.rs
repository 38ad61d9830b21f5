//! `daos filesystem removed`.

use daos::{
    Epoch,
    history::{Loss, RemovalSource, Removals},
};
use daos_program::{
    entries::{set_name, set_names},
    moments::utc,
    output::{Answer, Failure, table},
};
use daos_types::{show_size, text::escape_bytes};
use serde_json::json;

use crate::daos::files::Remote;

/// Names that a line shows.
const NAMES_SHOWN: usize = 3;

/// `times` gives the time of each epoch, in milliseconds.
pub async fn list<S: RemovalSource>(
    source: &S,
    place: &Remote,
    is_recursive: bool,
    times: impl Fn(&[Epoch]) -> Result<Vec<u64>, Failure>,
) -> Result<Answer, Failure>
where
    Failure: From<S::Error>,
{
    let (removals, mut losses) =
        (Removals::search(source, place.path.as_bytes(), is_recursive).await?, Vec::new());
    for burst in removals.bursts() {
        let (first, is_replaced) = (burst[0].removal.before(), burst[0].removal.is_replaced);
        losses.extend(removals.losses(burst).await?.into_iter().map(|loss| (first, is_replaced, loss)));
    }
    let times = times(&Vec::from_iter(losses.iter().map(|(.., loss)| loss.before.next())))?;
    let head = ["Time", "Burst", "Change", "Entries", "Size", "Paths", "Copy from"];
    let (mut rows, mut list) = (vec![head.map(str::to_owned).to_vec()], Vec::new());
    for ((burst, is_replaced, loss), time) in losses.into_iter().zip(times) {
        let Loss { folder, names, count, bytes, before, source } = loss;
        let (time, change) = (utc(time / 1000), if is_replaced { "replaced" } else { "removed" });
        let paths = Vec::from_iter(names.iter().map(|name| [folder, b"/", name].concat()));
        let only = if let [name] = &names[..] { [b"/", *name].concat() } else { Vec::new() };
        let moment = format!("/.snapshots/@{before}");
        // The mount of a subfolder has the moments of that folder.
        let from = source.as_ref().and_then(|source| crate::daos::files::below(&place.shown, source));
        let from = from.map(|source| [place.shown.as_bytes(), moment.as_bytes(), source, &only].concat());
        let source = source.map(|source| [moment.as_bytes(), &source, &only].concat());
        let mut shown =
            Vec::from_iter(paths.iter().take(NAMES_SHOWN).map(|path| escape_bytes(&place.local(path))))
                .join(", ");
        if paths.len() > NAMES_SHOWN {
            shown += &format!(" and {} more", paths.len() - NAMES_SHOWN);
        }
        let from = from.map_or("-".to_owned(), |from| escape_bytes(&place.local(&from)));
        rows.push(vec![
            time.clone(),
            burst.to_string(),
            change.to_owned(),
            count.to_string(),
            show_size(bytes),
            shown,
            from,
        ]);
        let mut row = json!({
            "time": time, "burst": burst, "change": change, "entries": count, "bytes": bytes, "folder": null, "names": null,
            "epoch": before, "source": null,
        });
        set_names(&mut row, "names", &names);
        set_name(&mut row, "folder", if folder.is_empty() { b"/" } else { folder });
        source.inspect(|source| set_name(&mut row, "source", source));
        list.push(row);
    }
    let text = match (list.is_empty(), is_recursive) {
        (false, _) => table(&rows),
        (true, true) => "history knows of no removal there".to_owned(),
        (true, false) => "history knows of no removal there; -r also looks into the folders below".to_owned(),
    };
    Ok(Answer::new(json!({ "removals": list }), text))
}
