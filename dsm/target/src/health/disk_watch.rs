//! Whether the disk of a target stands still.

use std::{cell::Cell, time::Duration};

use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Time, rpc::Status};

/// A disk that ends nothing for so long, although it has something to do, stands still. Shorter pauses are usual: a device that is reset
/// takes some seconds.
const STANDSTILL: Duration = Duration::from_secs(10);

/// What was seen of a disk, and since when.
#[derive(Default)]
pub(crate) struct DiskWatch(Cell<(Option<u64>, Time)>);

impl DiskWatch {
    /// Takes note of how much the disk has done, as [`Media::progress`](daos_xstream::Media::progress) says it. Refuses if it stands still.
    /// To be called again and again.
    pub fn check(&self, progress: Option<u64>, now: Time) -> Result<(), Refusal> {
        let (before, since) = self.0.get();
        if progress.is_none() || progress != before {
            self.0.set((progress, now));
            return Ok(());
        }
        let still = now.since(since);
        if still < STANDSTILL {
            return Ok(());
        }
        let text =
            format!("the disk has ended nothing for {} seconds, and has something to do", still.as_secs());
        Err(Refusal::new(Status::MEDIA_FAILED, text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_disk_that_has_something_to_do_stands_still() {
        let watch = DiskWatch::default();
        let at = |seconds: u64| Time(seconds * 1_000_000_000);
        assert!(watch.check(None, at(1)).is_ok() && watch.check(None, at(100)).is_ok());
        assert!(watch.check(Some(7), at(101)).is_ok() && watch.check(Some(7), at(110)).is_ok());
        assert!(watch.check(Some(7), at(111)).is_err());
        assert!(watch.check(Some(8), at(112)).is_ok() && watch.check(Some(8), at(121)).is_ok());
        assert!(watch.check(None, at(130)).is_ok());
    }
}
