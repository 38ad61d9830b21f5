//! `daos filesystem restore`: which moments it takes, and what it says.

use std::{cell::RefCell, rc::Rc};

use daos::{
    DaosError, Epoch, FsError,
    copy::{self, CopyError, Progress, Step},
    fs::FileType,
    history::{Missing, RemovalSource, Removals},
};
use daos_program::{
    entries::{set_name, set_names},
    moments::{reach, utc, with_zone},
    output::{Answer, Failure, print},
    undo::Question,
};
use daos_types::text::escape_bytes;
use daos_xstream::rpc::Status;
use indicatif::HumanBytes;
use serde_json::{Value, json};

use super::{
    Bar,
    arguments::{Moment, Restore},
    mounted::{Mounted, planning},
    pins::Pins,
    shown,
    undo::{Outcome, present_files},
};
use crate::daos::{
    Opened,
    files::{self, Remote},
    options::place_of,
};

/// Paths that the JSON answer lists of each kind: made, replaced, and left out.
const LISTED_MAX: usize = 100_000;

/// The path in the container that `--to` names. A slash at its end stays.
fn destination(place: &Remote, arguments: &Restore) -> Result<Option<String>, Failure> {
    let Some(to) = &arguments.to else { return Ok(None) };
    // A path on a mount is one of the container, too.
    match place_of(to) {
        Ok(named) if (&named.pool, &named.container) == (&place.pool, &place.container) => {
            if files::below(&place.base, named.path.as_bytes()).is_none() {
                return Err(Failure::new(
                    Status::INVALID.0,
                    format!("{to} is not in the folder that is mounted"),
                ));
            }
            let path = named.path[place.base.len()..].trim_end_matches('/');
            let slash = if to.ends_with('/') || named.path.ends_with('/') { "/" } else { "" };
            Ok(Some(path.to_owned() + slash))
        }
        Err(_) if place.mount.is_some() && is_below_local_folder(to) => {
            let message =
                format!("{to} is not on the mount; --to takes a path there, and cp takes the file on");
            Err(Failure::new(Status::INVALID.0, message))
        }
        Err(_) if to.starts_with('/') => Ok(Some(place.shown.clone() + to)),
        _ => Err(Failure::new(
            Status::INVALID.0,
            "--to takes a path in the same container, such as /old/results",
        )),
    }
}

/// Whether a path begins with a folder of this machine, so that it is hardly meant as one of the container.
fn is_below_local_folder(path: &str) -> bool {
    let top = path.strip_prefix('/').and_then(|path| path.split('/').next()).unwrap_or_default();
    !top.is_empty() && std::path::Path::new("/").join(top).is_dir()
}

fn not_found(message: String) -> Failure {
    Failure::new(Status::NOT_FOUND.0, message)
}

fn absent(path: &str, moment: &str) -> Failure {
    not_found(format!("{path} was not there at {moment}; daos filesystem versions shows when it was"))
}

fn nothing_to_undo(path: &str, is_file: bool, reach: &str) -> Failure {
    let what = if is_file { "earlier version of" } else { "such removal at" };
    not_found(format!(
        "history has no {what} {path} that is open to you. It lacks what has lasted less than 100 ms; {reach}"
    ))
}

pub async fn directly(opened: &Opened, place: &Remote, arguments: &Restore, json_wanted: bool) -> Outcome {
    let (container, to, report) =
        (&opened.container, destination(place, arguments)?, Report::new(arguments, json_wanted));
    let mut previous = None;
    if !arguments.moment.is_named() {
        container.settle(None).await?;
        let present = container.mount_newest().await?;
        let inode = present.lookup(place.path.as_bytes()).await?;
        let (is_there, timeline) = (inode.is_some(), container.timeline().await?);
        let is_file = inode.is_some_and(|inode| inode.file_type != FileType::Directory);
        let mut burst = None;
        if !is_file || arguments.burst.is_some() {
            let to = match to.clone() {
                Some(to) => Some((present.open_directory(&to).await.is_ok(), to)),
                None => None,
            };
            let time = |epoch| Ok(timeline.time_ms(epoch));
            burst = Burst::find(&present_files(opened).await?, place, to, arguments, time).await?;
        }
        if let Some(burst) = burst {
            let undelete = copy::Undelete::new(container, burst.missing).await?;
            undelete.plan(report.planner()).await?;
            let Some(bar) = report.planned(burst.path.as_bytes(), burst.epoch, &burst.from)? else {
                return report.dry(burst.earlier);
            };
            let shown = bar.0.clone();
            let done = undelete.run(move |progress| files::show(&shown, progress)).await;
            let reach = if done.is_err() { reach(container).await.ok() } else { None };
            return report.done(done, None, burst.earlier, reach);
        }
        // A path that is gone without a removal was moved away.
        let version = match is_file || !is_there {
            true => container.previous_version(place.path.as_bytes(), false).await?,
            false => None,
        };
        let Some(version) = version else {
            return Err(nothing_to_undo(&place.path, is_file, &reach(container).await?));
        };
        previous = Some(Moment { snap: None, epoch: Some(version.epoch.0), at: None });
    }
    let (moment, pins) = (
        previous.as_ref().unwrap_or(&arguments.moment),
        Pins::of("restore", to.as_ref().unwrap_or(&place.path)),
    );
    let pin = match arguments.dry_run {
        true => None,
        false => match pins.pin(container, moment).await {
            // No snapshot is taken of a moment that lacks large files. Its other files may be there.
            Err(failure) if failure.is_gone => None,
            pin => Some(pin?),
        },
    };
    let mut has_begun = false;
    let restore = async {
        let epoch = match &pin {
            Some(pin) => pin.epoch,
            None => moment.epoch(container).await?,
        };
        let from = shown(container, epoch).await;
        let restore = match copy::Restore::new(
            container,
            epoch,
            place.path.as_bytes(),
            to.as_ref().map(String::as_bytes),
        )
        .await
        {
            Err(DaosError::Fs(FsError::NotFound(_) | FsError::NotMountable(_))) => {
                return Err(absent(&place.path, &from));
            }
            restore => restore?,
        };
        restore.plan(report.planner()).await?;
        let Some(bar) = report.planned(restore.path(), epoch, &from)? else { return report.dry(None) };
        let (before, shown) = (container.settle(None).await?, bar.0.clone());
        has_begun = true;
        let done = restore.run(move |progress| files::show(&shown, progress)).await;
        let reach = if done.is_err() { reach(container).await.ok() } else { None };
        report.done(done, Some(before), None, reach)
    };
    let outcome = restore.await;
    match &pin {
        Some(pin) => pins.release(container, pin, outcome, has_begun).await,
        None => outcome,
    }
}

pub async fn through(mounted: &Mounted, place: &Remote, arguments: &Restore, json_wanted: bool) -> Outcome {
    let (path, to, report) =
        (&place.path, destination(place, arguments)?, Report::new(arguments, json_wanted));
    let to = to.map(|to| (mounted.is_folder(&to) == Some(true), to));
    let (reach, time) = (|| mounted.ask::<String>(&Question::Reach), |epoch| Ok(mounted.times(&[epoch])?[0]));
    let moment = |epoch: Epoch| (epoch, format!("@{epoch}"));
    let of_moment = |(epoch, name): (Epoch, String)| {
        let from = format!("epoch {epoch} ({})", utc(time(epoch)? / 1000));
        let (plan, at) =
            planning::of_moment(mounted, &name, path, to.clone())?.ok_or_else(|| absent(path, &from))?;
        Ok::<_, Failure>((plan, at, epoch, from, None))
    };
    let (plan, at, epoch, from, earlier) = match &arguments.moment {
        Moment { snap: Some(name), .. } => of_moment(mounted.ask(&Question::Snapshot(name.clone()))?)?,
        Moment { epoch: Some(epoch), .. } => of_moment(mounted.past_of(Epoch(*epoch))?)?,
        Moment { at: Some(time), .. } => {
            of_moment(moment(mounted.ask(&Question::EpochAt(with_zone(time)))?))?
        }
        _ => {
            let (is_folder, mut burst) = (mounted.is_folder(path), None);
            if is_folder != Some(false) || arguments.burst.is_some() {
                mounted.check_readable(path)?;
                burst = Burst::find(mounted, place, to.clone(), arguments, time).await?;
            }
            match burst {
                Some(Burst { missing, path, epoch, from, earlier }) => {
                    (planning::of_missing(mounted, missing), path, epoch, from, earlier)
                }
                None if is_folder == Some(true) => return Err(nothing_to_undo(path, false, &reach()?)),
                None => match mounted.ask(&Question::Previous(path.clone()))? {
                    Some(epoch) => of_moment(mounted.past_of(epoch)?)?,
                    None => return Err(nothing_to_undo(path, is_folder.is_some(), &reach()?)),
                },
            }
        }
    };
    plan.tell(report.planner());
    let Some(bar) = report.planned(at.as_bytes(), epoch, &from)? else { return report.dry(earlier) };
    let before =
        if plan.replaces() { Some(mounted.ask(&Question::EpochAt("now".to_owned()))?) } else { None };
    let done = plan.run(mounted, |progress| files::show(&bar.0, progress));
    let reach = if done.is_err() { reach().ok() } else { None };
    report.done(done, before, earlier, reach)
}

/// The burst of removals that a restore undoes.
struct Burst {
    missing: Vec<Missing>,
    /// Where they go.
    path: String,
    epoch: Epoch,
    from: String,
    /// The burst before it, with its time.
    earlier: Option<(Epoch, String)>,
}

impl Burst {
    /// `to` comes with whether a folder is there.
    async fn find<S: RemovalSource>(
        source: &S,
        place: &Remote,
        to: Option<(bool, String)>,
        arguments: &Restore,
        time_ms: impl Fn(Epoch) -> Result<u64, Failure>,
    ) -> Result<Option<Self>, Failure>
    where
        Failure: From<S::Error>,
    {
        let path = String::from_iter(
            place.path.split('/').filter(|name| !matches!(*name, "" | ".")).flat_map(|name| ["/", name]),
        );
        let removals = Removals::search(source, path.as_bytes(), true).await?;
        let mut bursts = removals.bursts().into_iter().filter(|burst| !burst[0].removal.is_replaced);
        let chosen = match arguments.burst.map(|epoch| (epoch, removals.burst_at(Epoch(epoch)))) {
            None => bursts.clone().next(),
            Some((_, Some(burst))) if !burst[0].removal.is_replaced => Some(burst),
            Some((epoch, Some(_))) => {
                let message = format!(
                    "burst {epoch} has replaced files; restore each by its path, or all with --epoch {epoch}"
                );
                return Err(Failure::new(Status::INVALID.0, message));
            }
            Some((epoch, None)) => {
                let path = &place.path;
                return Err(not_found(format!(
                    "{path} has no burst {epoch}; daos filesystem removed -r lists those that history has"
                )));
            }
        };
        let Some(burst) = chosen else {
            let replaced = removals.bursts().into_iter().flatten().find(|one| one.path.len() > path.len());
            return replaced.map_or(Ok(None), |one| {
                let path = escape_bytes(&place.local(&one.path));
                Err(not_found(format!(
                    "nothing was removed there, but {path} was replaced; restore such a file by its path"
                )))
            });
        };
        let (epoch, mut missing) = (burst[0].removal.before(), removals.missing(burst, to.is_some()).await?);
        let earlier = match bursts.find(|earlier| earlier[0].removal.before() < epoch) {
            Some(earlier) => {
                Some((earlier[0].removal.before(), utc(time_ms(earlier[0].removal.epoch)? / 1000)))
            }
            None => None,
        };
        let from = format!("before the removals of {}", utc(time_ms(epoch.next())? / 1000));
        let Some((is_folder, to)) = to else {
            return Ok(Some(Self { missing, path: place.path.clone(), epoch, from, earlier }));
        };
        let is_file = missing.iter().any(|missing| missing.path == path.as_bytes() && missing.file.is_some());
        let name = if is_file && (is_folder || to.ends_with('/')) {
            &path[path.rfind('/').unwrap_or(0)..]
        } else {
            ""
        };
        let to = to.trim_end_matches('/').to_owned() + name;
        missing.retain_mut(|missing| {
            let below =
                missing.path.strip_prefix(path.as_bytes()).filter(|below| matches!(below, [] | [b'/', ..]));
            below.map(|below| [to.as_bytes(), below].concat()).is_some_and(|moved| {
                missing.path = moved;
                !missing.path.is_empty()
            })
        });
        Ok(Some(Self { missing, path: to, epoch, from, earlier }))
    }
}

/// What a restore will do: of paths that are made, and of those that are replaced, the count and the first ones.
#[derive(Default)]
struct Plan {
    steps: [(u64, Vec<Vec<u8>>); 2],
    unprinted: Option<Failure>,
}

/// What a restore says, on either way.
struct Report {
    dry_run: bool,
    quiet: bool,
    json_wanted: bool,
    plan: Rc<RefCell<Plan>>,
    /// The answer so far, and the line of the plan.
    said: RefCell<(Value, String)>,
}

impl Report {
    fn new(arguments: &Restore, json_wanted: bool) -> Self {
        Self {
            dry_run: arguments.dry_run,
            quiet: arguments.quiet,
            json_wanted,
            plan: Rc::default(),
            said: RefCell::default(),
        }
    }

    fn planner(&self) -> impl FnMut(&[u8], Step) + 'static {
        let (noted, dry_run, json_wanted) = (self.plan.clone(), self.dry_run, self.json_wanted);
        move |path: &[u8], step: Step| {
            let (plan, replaces) = (&mut *noted.borrow_mut(), step == Step::Replace);
            let (count, paths) = &mut plan.steps[usize::from(replaces)];
            *count += 1;
            if json_wanted && paths.len() < LISTED_MAX {
                paths.push(path.to_vec());
            } else if !json_wanted && (replaces || dry_run) && plan.unprinted.is_none() {
                let verb = if replaces { "replace" } else { "make" };
                plan.unprinted = print(format!("{verb} {}\n", escape_bytes(path)).as_bytes()).err();
            }
        }
    }

    /// The plan is complete. Returns the bar of the run, unless that is a dry one.
    fn planned(&self, path: &[u8], epoch: Epoch, from: &str) -> Result<Option<Bar>, Failure> {
        let Plan { steps: [(made, mut made_paths), (replaced, mut replaced_paths)], unprinted } =
            self.plan.take();
        unprinted.map_or(Ok(()), Err)?;
        // Folders are planned side by side, and end in any order.
        made_paths.sort_unstable();
        replaced_paths.sort_unstable();
        let mut response =
            json!({ "epoch": epoch, "dry_run": self.dry_run, "made": made, "replaced": replaced });
        set_names(&mut response, "made_paths", &made_paths);
        set_names(&mut response, "replaced_paths", &replaced_paths);
        let line = format!("{made} to make and {replaced} to replace at {}, from {from}", escape_bytes(path));
        if !self.json_wanted && !self.dry_run {
            print(format!("{line}\n").as_bytes())?;
        }
        self.said.replace((response, line));
        Ok((!self.dry_run).then(|| Bar::new(self.quiet || self.json_wanted)))
    }

    fn dry(&self, earlier: Option<(Epoch, String)>) -> Outcome {
        let (response, line) = self.said.take();
        Ok((with_earlier(Answer::new(response, format!("{line}; nothing was changed")), earlier), None))
    }

    /// `before` is the epoch before the run, and `reach` says how far history reaches.
    fn done(
        &self,
        outcome: Result<Progress, CopyError>,
        before: Option<Epoch>,
        earlier: Option<(Epoch, String)>,
        reach: Option<String>,
    ) -> Outcome {
        let (done, left) = match outcome {
            Err(CopyError::Partial { done, left }) => (done, left),
            done => (done?, Vec::new()),
        };
        let (mut response, _) = self.said.take();
        (response["before"], response["bytes"]) = (json!(before), done.bytes.into());
        let listed = left.iter().take(LISTED_MAX).map(|(path, why)| {
            let mut entry = json!({ "reason": why });
            set_name(&mut entry, "path", path);
            entry
        });
        response["left_out"] = listed.collect();
        let mut text = String::from_iter(
            left.iter().map(|(path, why)| format!("left out {}: {why}\n", escape_bytes(path))),
        );
        text += &format!(
            "restored {} files, {} folders, {} links, {}",
            done.files,
            done.directories,
            done.links,
            HumanBytes(done.bytes)
        );
        if let Some(before) = before.filter(|_| response["replaced"] != 0) {
            text += &format!("; what was replaced is in --epoch {before}");
        }
        let reach = reach.filter(|_| left.iter().any(|(_, why)| why == copy::DROPPED));
        let failure = (!left.is_empty()).then(|| {
            let reach = reach.map_or(String::new(), |reach| format!("; {reach}"));
            Failure::new(5, format!("{} files or folders were left out{reach}", left.len()))
        });
        Ok((with_earlier(Answer::new(response, text), earlier), failure))
    }
}

fn with_earlier(mut answer: Answer, earlier: Option<(Epoch, String)>) -> Answer {
    if let Some((epoch, time)) = earlier {
        answer.response["earlier_burst"] = json!(epoch);
        answer.text += &format!("\nthere were earlier removals at {time}; --burst {epoch} undoes those");
    }
    answer
}
