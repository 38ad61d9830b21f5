//! `dmg storage grow` and `remove`, for an engine that serves.

use std::rc::Rc;

use daos_drives::{Removal, State, Unfit};
use daos_dsm::rpc::node::{DriveRemoval, NodeReply, Reshape};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::rpc::Status;
use uuid::Uuid;

use super::{Manager, adding::on_thread, medium};
use crate::{
    config::{Config, DriveClass},
    fabric::NodeEnv,
};

/// Carries out a request. It runs to its end, whatever becomes of the caller.
pub async fn answer(env: NodeEnv, config: Config, request: Reshape) -> Result<NodeReply, Refusal> {
    let mut growing = Vec::new();
    if let Reshape::Grow(only) = request {
        let all = Manager::call(&env, async |manager| Ok(manager.reports().await)).await?;
        let sound = all.iter().filter(|drive| drive.state == State::Normal && !drive.is_leaving);
        let drives = only.map_or_else(|| sound.map(|drive| drive.label.drive).collect(), |drive| vec![drive]);
        growing = on_thread(&env, move || enlarge_files(&config, &drives).map(|()| drives)).await?;
    }
    let done = Manager::call(&env, async move |manager| Ok(carry_out(&manager, request, growing).await));
    done.await?.map_err(refusal)
}

async fn carry_out(manager: &Rc<Manager>, request: Reshape, growing: Vec<Uuid>) -> Result<NodeReply, Unfit> {
    match request {
        Reshape::Grow(_) => {
            for drive in growing {
                manager.grow(drive).await?;
            }
            Ok(NodeReply::Done)
        }
        Reshape::CheckRemoval(drive) => manager.check_removal(drive).map(NodeReply::Offer),
        Reshape::Remove(drive) => manager.set_leaving(drive, true).await.map(|()| NodeReply::Done),
        Reshape::Keep(drive) => manager.set_leaving(drive, false).await.map(|()| NodeReply::Done),
        Reshape::Progress(drive) => Ok(NodeReply::Removal(match manager.removal(drive)? {
            Removal::Staying => DriveRemoval::Staying,
            Removal::Moving(bytes_left) => DriveRemoval::Moving { bytes_left },
            Removal::Blocked(bytes_left, reason) => DriveRemoval::Blocked { bytes_left, reason },
            Removal::Gone => DriveRemoval::Gone,
        })),
    }
}

/// Gives those of these drives that are files the size that the server file names now.
fn enlarge_files(config: &Config, drives: &[Uuid]) -> Result<(), Refusal> {
    let reread = config.reread().map_err(|error| Refusal::new(Status::INVALID, error.problems.join(". ")))?;
    for drive in &reread.drives {
        if matches!(drive.class, DriveClass::File | DriveClass::Dcpm { .. })
            && matches!(medium::label(&reread, drive), Ok(Ok(label)) if drives.contains(&label.drive))
        {
            medium::NewFiles::default().prepare(drive).map_err(|error| {
                let error = super::refusal(drive, medium::explain(&error));
                Refusal::new(error.status(), error.to_string())
            })?;
        }
    }
    Ok(())
}

fn refusal(unfit: Unfit) -> Refusal {
    let status = match unfit {
        Unfit::Unknown(_) => Status::NOT_FOUND,
        Unfit::Out(_) => Status::MEDIA_FAILED,
        Unfit::LastOfRole(_) => Status::IN_USE,
        Unfit::NoRoom(..) => Status::NO_SPACE,
        Unfit::Media(error) => return error.into(),
    };
    Refusal::new(status, unfit.to_string())
}
