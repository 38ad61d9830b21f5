//! The cases of media, on a real drive.

use std::{convert::Infallible, sync::Arc};

use daos_drives::{BYTES_MIN, Found, Label, Manager, Roles, Source};
use daos_xstream::{CoreId, Durability, Env, conformance};
use daos_xstream_uring::{Config, NoFabric, Shutdown, UringEnv, run};
use uuid::Uuid;

/// Labels a blank drive, and runs the cases on two xstreams at once. Then all that again, with the stored table.
pub fn check(source: Arc<dyn Source<UringEnv<NoFabric>>>) {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let main = |env: UringEnv<NoFabric>| {
        let source = source.clone();
        async move {
            if env.core() == CoreId(0) {
                let label = Label::new("test", Uuid::max(), Uuid::max(), Roles::ALL, BYTES_MIN);
                source
                    .clone()
                    .attach(&env)
                    .unwrap()
                    .write(0, label.to_bytes(), Durability::Durable)
                    .await
                    .1
                    .unwrap();
                let found = Found { label, path: "drive".to_owned(), class: "test".to_owned(), source };
                Manager::open(&env, Uuid::max(), vec![found]).await.unwrap();
                conformance::media::check(&env, "in the folder").await;
            }
            env.media().own().mount(Manager::volume(&env).await);
            conformance::media::check(&env, &format!("pools/{}", env.core().0)).await;
        }
    };
    for _ in 0..2 {
        run(&Config::new(2, folder.path()), &Shutdown::new(), |_| Ok::<_, Infallible>(NoFabric::new()), main)
            .unwrap();
    }
}
