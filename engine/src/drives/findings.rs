//! What `daos_engine --check` says of the drives.

use daos_types::show_size;

use super::{Consent, medium, objection, volatile_folder};
use crate::{
    check::Finding::{self, Careful, Good},
    config::{Config, DriveClass, DriveConfig},
    storage::{released_in, superblock_in},
};

/// No finding is `wrong`: a dead drive must not keep an engine from starting, and a format may be forced.
pub fn findings(config: &Config) -> Vec<Finding> {
    let engine = superblock_in(&config.directory).ok().map(|superblock| superblock.uuid);
    let released = released_in(&config.directory);
    let finding = |drive: &DriveConfig| {
        let path = drive.path.display();
        match medium::label(config, drive) {
            _ if drive.class == (DriveClass::Dcpm { emulated: true }) => {
                Careful(format!("{path}: persistent memory is emulated, so a reboot loses data"))
            }
            Ok(Ok(label)) if Some(label.engine) == engine => Good(format!(
                "{path} is drive {} of this engine, formatted with {}",
                label.drive,
                show_size(label.bytes())
            )),
            _ => match objection(config, drive, Consent { engines: &released, force: false }) {
                Some(why) => Careful(why),
                None if engine.is_some() => Careful(format!(
                    "{path} is not in use: dmg storage add takes it in, or dmg storage replace in place of a lost drive"
                )),
                None => Good(format!("{path} can be formatted")),
            },
        }
    };
    let of_folder = volatile_folder(config).filter(|_| !config.drives.is_empty()).map(Careful);
    config.drives.iter().map(finding).chain(of_folder).collect()
}
