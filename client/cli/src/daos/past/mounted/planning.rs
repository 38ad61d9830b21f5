//! What a restore through a mount has to do. Nothing is changed here.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, BufRead, BufReader},
};

use daos::{
    copy::{DROPPED, Step},
    history::Missing,
};
use daos_program::output::Failure;
use rustix::{
    fs::{FileType, Stat},
    io::Errno,
};

use super::{FOLDER, Mounted, at_moment, copying::Original, failure, joined, names_in, split};

/// One path that is restored.
pub(super) struct Task {
    pub path: Vec<u8>,
    pub source: Vec<u8>,
    /// Of a folder: where to take its times from, if not from `source`.
    pub times: Option<Vec<u8>>,
    pub is_folder: bool,
    /// `None`: a folder that only gets its times back.
    pub step: Option<Step>,
    /// The path of a hard link of this one, which is there or comes first.
    pub twin: Option<Vec<u8>>,
}

/// The tasks, each folder before what is in it.
#[derive(Default)]
pub struct Plan {
    pub(super) tasks: Vec<Task>,
    /// What cannot be restored, and why.
    pub(super) left: Vec<(Vec<u8>, String)>,
}

/// Why a path is left out.
pub(super) fn reason(error: &io::Error) -> String {
    match Errno::from_io_error(error) {
        Some(Errno::STALE) => DROPPED.to_owned(),
        Some(Errno::ACCESS) => {
            "permission denied; without a key you can restore only your own files. If the folder was another user's, add --to"
                .to_owned()
        }
        _ => error.to_string(),
    }
}

impl Plan {
    pub fn tell(&self, mut planner: impl FnMut(&[u8], Step)) {
        self.tasks
            .iter()
            .filter_map(|task| Some((&task.path, task.step?)))
            .for_each(|(path, step)| planner(path, step));
    }

    pub fn replaces(&self) -> bool {
        self.tasks.iter().any(|task| task.step == Some(Step::Replace))
    }
}

/// The plan that makes those of these names that are not there. A folder that has only these names gets its times back.
pub fn of_missing(mounted: &Mounted, missing: Vec<Missing>) -> Plan {
    let (mut plan, mut firsts, mut made) = (Plan::default(), BTreeMap::new(), BTreeSet::new());
    let (paths, mut names) =
        (BTreeSet::from_iter(missing.iter().map(|one| one.path.clone())), BTreeMap::new());
    missing.iter().for_each(|one| *names.entry(one.file).or_insert(0) += 1);
    // An earlier run may have made one of several names.
    for Missing { path, epoch, source, file, .. } in &missing {
        if let (Some(object), Some(source), 2..) = (file, source, names[file])
            && let Ok(now) = mounted.stat(path)
            && mounted.stat(&at_moment(*epoch, source)).is_ok_and(|old| content(&old) == content(&now))
        {
            firsts.insert(*object, path.clone());
        }
    }
    for Missing { path, epoch, source, times, file } in missing {
        let times = times.map(|(epoch, path)| at_moment(epoch, &path));
        if !made.contains(split(&path).0) && mounted.stat(&path).is_ok() {
            let has_only_ours = || {
                let names = mounted.open(&path, FOLDER).and_then(names_in);
                names.is_ok_and(|names| names.iter().all(|(name, _)| paths.contains(&joined(&path, name))))
            };
            if let (None, Some(source)) = (file, source.map(|source| at_moment(epoch, &source)))
                && has_only_ours()
                && mounted.open(&source, FOLDER).is_ok()
            {
                plan.tasks.push(Task { path, source, times, is_folder: true, step: None, twin: None });
            }
            continue;
        }
        let Some(source) = source else {
            plan.left.push((path, DROPPED.to_owned()));
            continue;
        };
        made.extend(file.is_none().then(|| path.clone()));
        let twin = file
            .map(|file| firsts.entry(file).or_insert_with(|| path.clone()).clone())
            .filter(|first| *first != path);
        plan.tasks.push(Task {
            path,
            source: at_moment(epoch, &source),
            times,
            is_folder: file.is_none(),
            step: Some(Step::Make),
            twin,
        });
    }
    plan
}

/// The plan that gives a path, or `to`, the state of a folder in `.snapshots`; and the path at which that will be. `to` comes with
/// whether a folder is there. `None`: the path was not there then.
pub fn of_moment(
    mounted: &Mounted,
    past: &str,
    from: &str,
    to: Option<(bool, String)>,
) -> Result<Option<(Plan, String)>, Failure> {
    let tidy = |path: &str| {
        String::from_iter(path.split('/').filter(|name| !name.is_empty()).flat_map(|name| ["/", name]))
    };
    let (root, from) = (format!("/.snapshots/{past}"), tidy(from));
    let source = format!("{root}{from}").into_bytes();
    let is_folder = match mounted.stat(&source) {
        Ok(stat) => FileType::from_raw_mode(stat.st_mode).is_dir(),
        Err(Errno::NOENT | Errno::NOTDIR) => return Ok(None),
        Err(error) => return Err(failure(from.as_bytes(), error)),
    };
    let path = match to {
        Some((is_there, to)) if !is_folder && (is_there || to.ends_with('/')) => {
            tidy(&to) + &from[from.rfind('/').unwrap_or(0)..]
        }
        Some((_, to)) => tidy(&to),
        None => from.clone(),
    };
    let (mut plan, mut linked, mut pending) =
        (Plan::default(), BTreeMap::new(), vec![(source, path.clone().into_bytes())]);
    for above in path.rmatch_indices('/').map(|(slash, _)| &path[..slash]).filter(|_| path == from) {
        if mounted.stat(above.as_bytes()).is_err_and(|error| error == Errno::NOENT) {
            let source = format!("{root}{above}").into_bytes();
            plan.tasks.insert(
                0,
                Task {
                    path: above.into(),
                    source,
                    times: None,
                    is_folder: true,
                    step: Some(Step::Make),
                    twin: None,
                },
            );
        }
    }
    while let Some((source, path)) = pending.pop() {
        let mut look = || {
            let old = Original::read(mounted, &source)?;
            let (is_folder, step) = (old.kind().is_dir(), step_for(mounted, &old, &path)?);
            if is_folder {
                let names = names_in(mounted.open(&source, FOLDER)?)?;
                pending.extend(names.iter().map(|(name, _)| (joined(&source, name), joined(&path, name))));
            }
            if !is_folder && old.stat.st_nlink > 1 {
                let (kept, tasks) = linked.entry(old.stat.st_ino).or_insert((None, Vec::new()));
                match step {
                    Some(_) => tasks.push(plan.tasks.len()),
                    None => *kept = Some(path.clone()),
                }
            }
            if is_folder || step.is_some() {
                plan.tasks.push(Task {
                    path: path.clone(),
                    source: source.clone(),
                    times: None,
                    is_folder,
                    step,
                    twin: None,
                });
            }
            Ok(())
        };
        if let Err(error) = look() {
            plan.left.push((path, reason(&error)));
        }
    }
    // The names of one file are linked to one that stays as it is, or else to the first.
    for (mut first, tasks) in linked.into_values() {
        for task in tasks {
            plan.tasks[task].twin = first.clone();
            first.get_or_insert_with(|| plan.tasks[task].path.clone());
        }
    }
    Ok(Some((plan, if path.is_empty() { "/".to_owned() } else { path })))
}

/// What tells two contents of a file apart, mostly.
pub(super) fn content(stat: &Stat) -> impl PartialEq + use<> {
    (stat.st_size, stat.st_mtime, stat.st_mtime_nsec)
}

/// What it takes for a path to be like an original.
fn step_for(mounted: &Mounted, old: &Original, path: &[u8]) -> io::Result<Option<Step>> {
    let stat = match mounted.stat(path) {
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(Some(Step::Make)),
        stat => stat?,
    };
    if FileType::from_raw_mode(stat.st_mode).is_dir() && !old.kind().is_dir() {
        return Err(io::Error::other(
            "a folder is there now, and is never replaced; move it away, or restore to another path",
        ));
    }
    let access = |stat: &Stat| (stat.st_mode, stat.st_uid, stat.st_gid, stat.st_rdev);
    let changed = |stat: &Stat| (stat.st_ctime, stat.st_ctime_nsec);
    let is_same = || {
        let now = Original::read(mounted, path)?;
        let is_alike = (&old.target, &old.xattrs) == (&now.target, &now.xattrs);
        match (&old.file, &now.file) {
            (Some(one), Some(other))
                if is_alike && old.kind().is_file() && changed(&old.stat) != changed(&stat) =>
            {
                has_same_bytes(one, other)
            }
            _ => Ok(is_alike),
        }
    };
    let is_alike =
        access(&old.stat) == access(&stat) && (old.kind().is_dir() || content(&old.stat) == content(&stat));
    Ok((!is_alike || !is_same().unwrap_or(false)).then_some(Step::Replace))
}

fn has_same_bytes(one: &File, other: &File) -> io::Result<bool> {
    let [mut one, mut other] = [one, other].map(|file| BufReader::with_capacity(1 << 20, file));
    loop {
        let (ours, theirs) = (one.fill_buf()?, other.fill_buf()?);
        let length = ours.len().min(theirs.len());
        if length == 0 || ours[..length] != theirs[..length] {
            return Ok(ours.is_empty() && theirs.is_empty());
        }
        one.consume(length);
        other.consume(length);
    }
}
