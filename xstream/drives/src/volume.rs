//! The name space for one xstream. Its calls go to the manager.

use std::{rc::Rc, time::Duration};

use daos_xstream::{Capacity, Clock, Doing, Env, OpenOptions, Outcome, Volume, VolumeFile};

use crate::{FOLDERS, Manager, file::DriveFile, ports::Ports};

const LOOK_INTERVAL: Duration = Duration::from_millis(2);

struct DriveVolume<E: Env>(Rc<Ports<E>>);

impl<E: Env> Manager<E> {
    /// The files on the drives, for any xstream. Waits until the first one has [opened](Self::open) them.
    pub async fn volume(env: &E) -> Rc<dyn Volume> {
        loop {
            if let Ok(set) = Self::call(env, async |manager| Ok(manager.set().clone())).await {
                return Rc::new(DriveVolume(Ports::of(env, &set)));
            }
            env.clock().sleep_until(env.clock().now() + LOOK_INTERVAL).await;
        }
    }
}

impl<E: Env> Volume for DriveVolume<E> {
    fn holds(&self, path: &str) -> bool {
        path.split('/').next().is_some_and(|folder| FOLDERS.contains(&folder))
    }

    fn open(&self, path: &str, options: OpenOptions) -> Outcome<Rc<dyn VolumeFile>> {
        let (ports, path) = (self.0.clone(), path.to_owned());
        Box::pin(async move {
            let inode =
                Manager::call(&ports.env, async move |manager| manager.open_file(&path, options).await)
                    .await?;
            Ok(Rc::new(DriveFile::new(ports, inode, options.alone && !options.create_new)?)
                as Rc<dyn VolumeFile>)
        })
    }

    fn remove(&self, path: &str) -> Doing {
        let (env, path) = (self.0.env.clone(), path.to_owned());
        Box::pin(async move { Manager::call(&env, async move |manager| manager.remove(&path).await).await })
    }

    fn rename(&self, from: &str, to: &str) -> Doing {
        let (env, from, to) = (self.0.env.clone(), from.to_owned(), to.to_owned());
        Box::pin(
            async move { Manager::call(&env, async move |manager| manager.rename(from, to).await).await },
        )
    }

    fn list(&self, path: &str) -> Outcome<Vec<String>> {
        let (env, path) = (self.0.env.clone(), path.to_owned());
        Box::pin(async move { Manager::call(&env, async move |manager| manager.list(&path).await).await })
    }

    fn room(&self) -> u64 {
        self.0.set.room()
    }

    fn capacity(&self) -> Capacity {
        self.0.set.capacity()
    }
}
