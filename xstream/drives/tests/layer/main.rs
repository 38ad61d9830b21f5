//! The layer on simulated drives.

mod crashes;
mod faults;
mod flushes;
mod folder;
mod format;
mod growth;
mod images;
mod removal;
mod space;

use std::{future::Future, sync::Arc};

use daos_drives::{BYTES_MIN, CLUSTER_BYTES, DriveReport, Label, Manager, Roles, simulated::SimDrive};
use daos_xstream::{
    BLOCK_BYTES, Durability, Env, IoBuffer, Media, MediaError, MediaFile, OpenOptions, conformance,
};
use daos_xstream_sim::{Config, Loss, Node, SimEnv, Simulation};
use uuid::Uuid;

const ENGINE: Uuid = Uuid::max();
const FIRST: Uuid = Uuid::from_u128(1);
const BLOCK: u64 = BLOCK_BYTES as u64;

type File = <<SimEnv as Env>::Media as Media>::File;

struct Engine {
    sim: Simulation,
    node: Node,
    drives: Vec<Arc<SimDrive>>,
}

fn drive(number: usize, roles: Roles) -> Arc<SimDrive> {
    SimDrive::new(&Label::new("test", ENGINE, Uuid::from_u128(1 + number as u128), roles, BYTES_MIN))
}

async fn mount(env: SimEnv, drives: Vec<Arc<SimDrive>>) -> Result<(), MediaError> {
    Manager::open(&env, ENGINE, drives.iter().filter_map(SimDrive::find).collect()).await?;
    env.media().own().mount(Manager::volume(&env).await);
    Ok(())
}

impl Engine {
    fn new(seed: u64, roles: &[Roles]) -> Self {
        let sim = Simulation::new(seed, Config::default());
        let drives = roles.iter().enumerate().map(|(number, roles)| drive(number, *roles)).collect();
        let engine = Self { node: sim.add_node(1), sim, drives };
        engine.restart().unwrap();
        engine
    }

    fn run<T: 'static, F: Future<Output = T> + 'static>(&self, task: impl FnOnce(SimEnv) -> F) -> T {
        self.sim.block_on(&self.node, task).unwrap()
    }

    fn cut_power(&self, unit: usize) {
        self.node.kill(Loss::Power);
        self.drives.iter().for_each(|drive| drive.state().lose_power(unit, |bound| self.sim.choose(bound)));
        self.node.restart();
    }

    fn restart(&self) -> Result<(), MediaError> {
        self.restart_with(&(0..self.drives.len()).rev().collect::<Vec<_>>())
    }

    fn restart_with(&self, drives: &[usize]) -> Result<(), MediaError> {
        self.cut_power(512);
        self.run(|env| mount(env, drives.iter().map(|number| self.drives[*number].clone()).collect()))
    }

    fn reports(&self) -> Vec<DriveReport> {
        let mut all = self
            .run(async |env| Manager::call(&env, async |manager| Ok(manager.reports().await)).await.unwrap());
        all.sort_by_key(|report| report.label.drive);
        all
    }

    fn manager(&self) -> std::rc::Rc<Manager<SimEnv>> {
        self.node.env(0).locals().get().unwrap()
    }

    /// How often the drives have changed.
    fn steps(&self) -> u64 {
        self.drives.iter().map(|drive| drive.state().steps).sum()
    }

    fn capacity(&self) -> daos_xstream::Capacity {
        self.node.env(0).media().capacity().unwrap()
    }

    /// Clusters in use on each drive.
    fn used(&self) -> Vec<u64> {
        self.reports().iter().map(|report| (report.bytes - report.bytes_free) / CLUSTER_BYTES).collect()
    }

    /// Makes a file, and writes a block into each of its clusters.
    fn store(&self, path: &str, clusters: u64, byte: u8) -> Result<(), MediaError> {
        let path = path.to_owned();
        self.run(async move |env| {
            let file = create(&env, &path, clusters).await?;
            for cluster in 0..clusters {
                file.write(cluster * CLUSTER_BYTES, block(byte), Durability::Durable).await.1?;
            }
            Ok(())
        })
    }

    fn first_byte(&self, path: &str) -> Result<u8, MediaError> {
        let path = path.to_owned();
        self.run(async move |env| {
            Ok(read(&env.media().open(&path, OpenOptions::default()).await?, 0).await?[0])
        })
    }
}

async fn create(env: &SimEnv, path: &str, clusters: u64) -> Result<File, MediaError> {
    env.media()
        .open(
            path,
            OpenOptions { create_new: true, size: clusters * CLUSTER_BYTES, ..OpenOptions::default() },
        )
        .await
}

fn block(byte: u8) -> IoBuffer {
    IoBuffer::copy_of(&[byte; BLOCK_BYTES])
}

async fn read(file: &File, offset: u64) -> Result<Vec<u8>, MediaError> {
    let (bytes, read) = file.read(offset, block(0xee)).await;
    read.map(|()| bytes.as_slice().to_vec())
}

#[test]
fn drives_and_the_simulated_disk_pass_the_same_cases() {
    for folder in ["pools", "elsewhere"] {
        Engine::new(0, &[Roles::ALL; 2]).run(async move |env| conformance::media::check(&env, folder).await);
    }
}
