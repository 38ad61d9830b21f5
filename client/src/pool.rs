//! A connection to a pool: making, opening and destroying its containers.

use daos_dsm::{
    access::{Acl, Capabilities},
    client::{OpenOptions, PoolHandle},
    rpc::{
        control::{ContainerEntry, ContainerProperties, Label, Name, PoolQueryReply, PropertiesSet},
        sizes::Tiers,
    },
};
use daos_dsp::{Attributes, FormatOptions, Fs};
use daos_xstream::{Env, boxed};
use uuid::Uuid;

use crate::{Client, ClientEnv, Container, DaosError, ObjectClass, class, client::name};

/// A connection to a pool. Dropping it does not close it; [`disconnect`](Self::disconnect) does, and so does the end of
/// the process. After an eviction or a long silence, its next call connects again.
pub struct Pool<E: Env = ClientEnv> {
    pub(crate) client: Client<E>,
    pub(crate) handle: PoolHandle<E>,
}

impl<E: Env> Clone for Pool<E> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), handle: self.handle.clone() }
    }
}

impl<E: Env> Container<E> {
    /// The pool handle with which it was opened.
    pub fn pool(&self) -> Pool<E> {
        Pool { client: self.client().clone(), handle: self.handle().pool().clone() }
    }
}

impl<E: Env> Pool<E> {
    /// The handle, for what has no call here.
    pub fn handle(&self) -> &PoolHandle<E> {
        &self.handle
    }

    /// State, access and, if asked for, the space of every vpool. A [`Folding`](crate::Folding) sums that up by target.
    pub async fn query(&self, space: bool) -> Result<PoolQueryReply, DaosError> {
        Ok(self.handle.reconnecting(async || self.handle.query(space).await).await?)
    }

    /// How many vpools the pool has for each target. 1 for a caller who may no longer read the pool.
    #[boxed]
    pub async fn vpools_per_target(&self) -> Result<u32, DaosError> {
        let mut map = self.handle.map();
        while map.targets().iter().any(|target| target.id.index > 0) {
            let listed = self.client.pool_list().await?.into_iter().find(|pool| pool.uuid == map.pool());
            let vpools = map.targets().len();
            map = self.handle.refresh_map().await?;
            // Otherwise the pool has grown, before or after it was listed.
            if map.targets().len() == vpools {
                let usual = map.targets().iter().filter(|target| target.id.level() == 0).count();
                return Ok(listed
                    .and_then(|pool| (usual as u32).checked_div(pool.targets))
                    .unwrap_or(1)
                    .max(1));
            }
        }
        Ok(1)
    }

    /// How the pool divides its space between the tiers.
    pub async fn tiers(&self) -> Result<Tiers, DaosError> {
        Ok(self.client.service.pool_tiers(Name::Uuid(self.handle.pool())).await?)
    }

    /// The pool's containers.
    pub async fn container_list(&self) -> Result<Vec<ContainerEntry>, DaosError> {
        Ok(self.handle.reconnecting(async || self.handle.list_containers().await).await?)
    }

    /// Makes a container. Returns its UUID.
    #[boxed]
    pub async fn container_create(
        &self,
        label: Option<&str>,
        properties: ContainerProperties,
        acl: Option<Acl>,
    ) -> Result<Uuid, DaosError> {
        let label = label.map(str::parse::<Label>).transpose();
        let label = label.map_err(|error| DaosError::Service(error.into()))?;
        let class = ObjectClass(properties.object_class);
        self.client.check_feature_level().await?;
        let uuid = self.handle.container_create(label, properties, acl).await?;
        self.warn_if_too_wide(class);
        Ok(uuid)
    }

    /// Such a class is allowed, because the pool may grow.
    fn warn_if_too_wide(&self, class: ObjectClass) {
        let Ok(schema) = class::Schema::of(class) else { return };
        let class::Redundancy::Erasure { data, parity } = schema.redundancy else { return };
        let engines = self.handle.map().targets().iter().filter(|target| target.id.index == 0).count();
        if usize::from(data + parity) > engines {
            self.client.caller().warn(&format!(
                "{schema} needs {} engines, and the pool has {engines}; its data stays copied until dmg pool extend adds more",
                data + parity
            ));
        }
    }

    /// Makes a container that holds an empty file system, whose root directory belongs to the caller.
    pub async fn container_create_posix(
        &self,
        label: Option<&str>,
        format: FormatOptions,
    ) -> Result<Uuid, DaosError> {
        self.container_create_posix_with(label, ContainerProperties::default(), format).await
    }

    /// The same, with properties of the caller's choice.
    #[boxed]
    pub async fn container_create_posix_with(
        &self,
        label: Option<&str>,
        properties: ContainerProperties,
        format: FormatOptions,
    ) -> Result<Uuid, DaosError> {
        let label = label.map(str::parse::<Label>).transpose();
        let label = label.map_err(|error| DaosError::Service(error.into()))?;
        let properties = ContainerProperties { layout: "POSIX".to_owned(), ..properties };
        let has_file_class = format.file_class.0 != properties.object_class;
        let uuid = self.container_create(None, properties, None).await?;
        if has_file_class {
            self.warn_if_too_wide(format.file_class);
        }
        let made = self.format(uuid, label, format).await;
        if made.is_err() {
            // Whatever became of it, nobody can know it.
            let _ = self.container_destroy(&uuid.to_string(), true).await;
        }
        made.map(|()| uuid)
    }

    /// The label comes last: who finds the container by it finds a file system.
    async fn format(&self, uuid: Uuid, label: Option<Label>, format: FormatOptions) -> Result<(), DaosError> {
        let container = self.container_open(&uuid.to_string(), OpenOptions::WRITE).await?;
        let identity = container.handle().user();
        let root = Attributes::new(0o755, identity.uid, identity.gid);
        Fs::format(&container.objects, format, root, &container.fs_options()).await?;
        if label.is_some() {
            container.handle().properties_set(&PropertiesSet { label, ..PropertiesSet::default() }).await?;
        }
        container.close().await
    }

    /// Destroys a container with all it holds; refused while somebody has it open, unless forced.
    pub async fn container_destroy(&self, container: &str, force: bool) -> Result<(), DaosError> {
        Ok(self.handle.container_destroy(name(container)?, force).await?)
    }

    /// The UUID of the container that has a label now. A UUID is its own answer.
    pub async fn container_uuid(&self, container: &str) -> Result<Uuid, DaosError> {
        let container = name(container)?;
        Ok(self.handle.reconnecting(async || self.handle.container_lookup(container.clone()).await).await?)
    }

    /// Opens a container by label or UUID.
    #[boxed]
    pub async fn container_open(
        &self,
        container: &str,
        options: OpenOptions,
    ) -> Result<Container<E>, DaosError> {
        self.client.check_feature_level().await?;
        let container = name(container)?;
        let open = async || self.handle.container_open(container.clone(), options).await;
        Ok(self.opened(self.handle.reconnecting(open).await?).await)
    }

    /// The same by the rules of `daos_cont_open`: with the permissions that the user has, exclusively, or in place of other handles.
    pub async fn container_open_with(
        &self,
        container: &str,
        options: OpenOptions,
        mode: crate::OpenMode,
    ) -> Result<Container<E>, DaosError> {
        self.client.check_feature_level().await?;
        let container = name(container)?;
        let open = async || self.handle.container_open_with(container.clone(), options, mode).await;
        Ok(self.opened(self.handle.reconnecting(open).await?).await)
    }

    async fn opened(&self, handle: daos_dsm::client::ContainerHandle<E>) -> Container<E> {
        let container = Container::new(self.client.clone(), handle);
        if container.handle().capabilities().permits(Capabilities::WRITE) {
            container.learn_room().await;
        }
        container
    }

    /// Opens a container as its only writer, as a rollback or a stream does. Unless forced, that is refused while others write.
    pub async fn container_claim(&self, container: &str, force: bool) -> Result<Container<E>, DaosError> {
        self.client.check_feature_level().await?;
        let container = name(container)?;
        let claim = async || self.handle.container_claim(container.clone(), force).await;
        Ok(Container::new(self.client.clone(), self.handle.reconnecting(claim).await?))
    }

    /// Closes the connection, and the container handles opened with it.
    pub async fn disconnect(self) -> Result<(), DaosError> {
        Ok(self.handle.disconnect().await?)
    }
}
