//! Making containers, and their properties, owners and access lists.

use std::{
    ffi::{c_char, c_int, c_void},
    ops::RangeInclusive,
    rc::Rc,
};

use daos::{
    Capabilities, Container as Open, ContainerProperties, FormatOptions, Label, OpenOptions, PropertiesSet,
    fs::Changes,
};
use daos_dsm::access::Resource;
use uuid::Uuid;

use crate::{
    acl::{self, Acl, Principal},
    attributes::given_id,
    calls::{Call, begin, wait},
    classes::with_one_copy,
    containers::Container,
    events::Event,
    fault::{Fault, Style},
    memory::{self, Out},
    pools::Pool,
    principals::Who,
    properties::{self, Properties, Value, Values, kind},
    world::World,
};

/// All kinds of properties that a container of DAOS has.
pub const ALL: RangeInclusive<u32> = kind::LABEL..=0x101a;
/// Those that permission `a` shows.
const OWNERSHIP: [u32; 3] = [kind::ACL, kind::OWNER, kind::GROUP];
/// The name of each layout, by its number.
const LAYOUTS: [&str; 9] = ["", "POSIX", "HDF5", "PYTHON", "SPARK", "DATABASE", "ROOT", "SEISMIC", "METEO"];
const POSIX: usize = 1;
/// What programs of DAOS read as the label of a container without one.
const NO_LABEL: &str = "container_label_not_set";

/// What can change in a container that exists.
#[derive(Clone, Default, PartialEq, Eq)]
struct Settings {
    label: Option<Label>,
    acl: Option<daos::Acl>,
    uid: Option<u32>,
    gid: Option<u32>,
    /// Numbers below this one count as given out.
    allocated: u64,
}

impl Settings {
    /// Takes in a property. Refuses one that would have no effect, unless it asks for what every container does.
    fn take(&mut self, (kind, value): &(u32, Value)) -> Result<(), Fault> {
        match (*kind, value) {
            (kind, _) if !ALL.contains(&kind) => return Err(Fault::INVAL),
            (kind::LABEL, Value::Text(label)) if label == NO_LABEL => {}
            (kind::LABEL, Value::Text(label)) => self.label = Some(label.parse().map_err(|_| Fault::INVAL)?),
            (kind::ACL, Value::Acl(acl)) => self.acl = Some(acl.for_system()?),
            (kind::OWNER, Value::Text(user)) => self.uid = Some(Who::User.id_of(user)?),
            (kind::GROUP, Value::Text(group)) => self.gid = Some(Who::Group.id_of(group)?),
            (kind::ALLOCATED_IDS, Value::Number(count)) => self.allocated = *count,
            (kind::LAYOUT | kind::REDUNDANCY, Value::Number(_)) => {
                return Err(Fault::unsupported(format_args!(
                    "layout and redundancy of a container are fixed when it is made"
                )));
            }
            // All data has checksums, which engines verify; and replicas lie as far apart as the system allows.
            (kind::CHECKSUM..=kind::CHECKSUM_VERIFY, _)
            | (kind::LAYOUT_VERSION, Value::Number(1))
            | (kind::REDUNDANCY_LEVEL, Value::Number(1 | 2))
            | (_, Value::Unset | Value::Number(0)) => {}
            // No call shows the size of cells, and no number of snapshots is refused.
            (kind::CELL_BYTES | kind::SNAPSHOTS_MAX, Value::Number(_)) => {}
            (kind::ROOTS, Value::Roots(objects)) if objects.iter().all(|byte| *byte == 0) => {}
            _ => {
                return Err(Fault::unsupported(format_args!(
                    "containers have no property {kind:#x}; daos_prop.h lists those that they have"
                )));
            }
        }
        Ok(())
    }

    /// The label comes last: whoever finds a new container by it finds the rest, too.
    async fn apply(&self, open: &Open) -> Result<(), Fault> {
        if self.allocated > 0 {
            open.allocate_numbers(self.allocated.saturating_sub(open.allocate_numbers(0).await?)).await?;
        }
        if let Some(acl) = &self.acl {
            open.handle().set_acl(acl.clone()).await.map_err(Fault::of)?;
        }
        if self.uid.or(self.gid).is_some() {
            let is_same = |owner: daos::Identity| {
                (self.uid.unwrap_or(owner.uid), self.gid.unwrap_or(owner.gid)) == (owner.uid, owner.gid)
            };
            // Staying the owner takes no permission.
            if !(may_query(open) && is_same(open.handle().query().await.map_err(Fault::of)?.owner)) {
                open.set_owner(self.uid, self.gid).await?;
            }
        }
        if self.label.is_some() {
            let set = PropertiesSet { label: self.label.clone(), ..PropertiesSet::default() };
            open.handle().properties_set(&set).await.map_err(Fault::of)?;
        }
        Ok(())
    }
}

/// A container to make.
pub struct NewContainer {
    properties: ContainerProperties,
    /// Of its file system, if it gets one.
    format: Option<FormatOptions>,
    settings: Settings,
}

impl NewContainer {
    /// `label` counts before that of the properties.
    pub fn new(label: Option<String>, values: &Values, format: Option<FormatOptions>) -> Result<Self, Fault> {
        let mut new =
            Self { properties: ContainerProperties::default(), format, settings: Settings::default() };
        for property in values {
            match property {
                (kind::LAYOUT, Value::Number(layout)) if *layout == POSIX as u64 => {
                    new.format.get_or_insert_default();
                }
                (kind::LAYOUT, Value::Number(layout)) => {
                    let name =
                        LAYOUTS.get(*layout as usize).filter(|name| name.is_empty() || format.is_none());
                    new.properties.layout = (*name.ok_or(Fault::INVAL)?).to_owned();
                }
                (kind::REDUNDANCY, Value::Number(failures)) => {
                    new.properties.rd_fac = u8::try_from(*failures).map_err(|_| Fault::INVAL)?;
                }
                other => new.settings.take(other)?,
            }
        }
        if let Some(label) = label {
            new.settings.label = Some(label.parse().map_err(|_| Fault::INVAL)?);
        }
        Ok(new)
    }

    pub async fn create(&self, world: &World, pool: u64) -> Result<Uuid, Fault> {
        let connected = world.get::<Pool>(pool)?;
        let (pool, settings) = (&connected.open, &self.settings);
        let is_plain = Settings { label: None, ..settings.clone() } == Settings::default();
        let (label, properties) =
            (settings.label.as_ref().filter(|_| is_plain).map(Label::as_str), self.properties.clone());
        let uuid = match self.format {
            Some(mut format) => {
                if connected.is_lone() {
                    format.file_class = with_one_copy(format.file_class);
                    format.directory_class = with_one_copy(format.directory_class);
                }
                pool.container_create_posix_with(label, properties, format).await?
            }
            None => pool.container_create(label, properties, None).await?,
        };
        if is_plain {
            return Ok(uuid);
        }
        let finish = async {
            let open = pool.container_open(&uuid.to_string(), OpenOptions::WRITE).await?;
            settings.apply(&open).await.and(open.close().await.map_err(Fault::from))
        };
        if let Err(fault) = finish.await {
            let _ = pool.container_destroy(&uuid.to_string(), true).await;
            return Err(fault);
        }
        Ok(uuid)
    }
}

fn may_query(open: &Open) -> bool {
    Resource::Container.implied_by(open.handle().capabilities()).permits(Capabilities::GET_PROPERTIES)
}

/// The value of each of these properties.
pub async fn values(open: &Open, kinds: &[u32]) -> Result<Vec<Value>, Fault> {
    if !may_query(open) && kinds.iter().all(|kind| OWNERSHIP.contains(kind)) {
        let daos::Ownership { owner, acl } = open.handle().get_acl().await.map_err(Fault::of)?;
        let value = |kind: &u32| match *kind {
            kind::ACL => Ok(Value::Acl(Acl::of_system(&acl)?.with_names()?)),
            kind::OWNER => Ok(Value::Text(Who::User.principal_of(owner.uid))),
            _ => Ok(Value::Text(Who::Group.principal_of(owner.gid))),
        };
        return kinds.iter().map(value).collect();
    }
    let reply = open.handle().query().await.map_err(Fault::of)?;
    let mut values = Vec::new();
    for kind in kinds {
        values.push(match *kind {
            kind::LABEL => Value::Text(reply.label.as_ref().map_or(NO_LABEL, Label::as_str).to_owned()),
            kind::LAYOUT => Value::Number(
                LAYOUTS.iter().position(|name| *name == reply.properties.layout).unwrap_or(0) as u64,
            ),
            kind::REDUNDANCY => Value::Number(reply.properties.rd_fac.into()),
            kind::ACL => Value::Acl(stored_acl(open).await?.with_names()?),
            kind::OWNER => Value::Text(Who::User.principal_of(reply.owner.uid)),
            kind::GROUP => Value::Text(Who::Group.principal_of(reply.owner.gid)),
            // File systems have none, and a query of theirs should not wait for a target.
            kind::ALLOCATED_IDS
                if reply.properties.layout != LAYOUTS[POSIX]
                    && open.handle().capabilities().permits(Capabilities::READ) =>
            {
                Value::Number(open.allocate_numbers(0).await?)
            }
            // Callers read it without a look at the flag.
            kind::ROOTS => Value::Roots(vec![0; properties::ROOTS_BYTES]),
            _ => Value::Unset,
        });
    }
    Ok(values)
}

async fn stored_acl(open: &Open) -> Result<Acl, Fault> {
    Acl::of_system(&open.handle().get_acl().await.map_err(Fault::of)?.acl)
}

/// # Safety
///
/// The properties are null, or there.
unsafe fn create(
    pool: u64,
    label: Option<String>,
    given: *const Properties,
    uuid: *mut [u8; 16],
) -> Result<impl Call, Fault> {
    // SAFETY: the caller says so.
    let (new, uuid) =
        (NewContainer::new(label, &unsafe { properties::read(given) }?, None)?, Out::wanted(uuid));
    Ok(async move |world: Rc<World>| new.create(&world, pool).await.map(|made| uuid.set(made.into_bytes())))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_cont_create2(
    pool: u64,
    uuid: *mut [u8; 16],
    given: *const Properties,
    event: *mut Event,
) -> c_int {
    // SAFETY: C says what they are.
    unsafe { begin(Style::Daos, event, || create(pool, None, given, uuid)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_cont_create_with_label(
    pool: u64,
    label: *const c_char,
    given: *const Properties,
    uuid: *mut [u8; 16],
    event: *mut Event,
) -> c_int {
    // SAFETY: C says what they are.
    unsafe { begin(Style::Daos, event, || create(pool, Some(memory::text(label)?), given, uuid)) }
}

fn set(container: u64, values: &[(u32, Value)]) -> Result<impl Call + use<>, Fault> {
    let mut settings = Settings::default();
    values.iter().try_for_each(|property| settings.take(property))?;
    Ok(async move |world: Rc<World>| settings.apply(&world.get::<Container>(container)?.open).await)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_cont_set_prop(container: u64, given: *mut Properties, event: *mut Event) -> c_int {
    // SAFETY: C says what they are.
    unsafe {
        begin(Style::Daos, event, || {
            Out::needed(given).and_then(|_| set(container, &properties::read(given)?))
        })
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_cont_overwrite_acl(
    container: u64,
    list: *const c_void,
    event: *mut Event,
) -> c_int {
    // SAFETY: C says what they are.
    unsafe { begin(Style::Daos, event, || set(container, &[(kind::ACL, Value::Acl(acl::read(list)?))])) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_cont_set_owner(
    container: u64,
    user: *const c_char,
    group: *const c_char,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        // SAFETY: C says that they are strings.
        let names = unsafe { [memory::optional_text(user)?, memory::optional_text(group)?] };
        if names == [None, None] {
            return Err(Fault::INVAL);
        }
        let [user, group] = names.map(|name| name.map_or(Value::Unset, Value::Text));
        set(container, &[(kind::OWNER, user), (kind::GROUP, group)])
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}

/// The system keeps numbers, so a name has to be known here too.
#[unsafe(no_mangle)]
unsafe extern "C" fn daos_cont_set_owner_no_check(
    container: u64,
    user: *const c_char,
    group: *const c_char,
    event: *mut Event,
) -> c_int {
    // SAFETY: C says what they are.
    unsafe { daos_cont_set_owner(container, user, group, event) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_cont_set_owner(
    container: u64,
    user: *const c_char,
    uid: u32,
    group: *const c_char,
    gid: u32,
) -> c_int {
    wait(Style::Posix, || {
        let id_of = |who: Who, name: *const c_char, id: u32| {
            // SAFETY: C says that it is a string.
            let name = unsafe { memory::optional_text(name) }?;
            name.map(|name| given_id(id).map_or_else(|| who.id_of(&name), Ok)).transpose()
        };
        let mut changes = Changes::default();
        (changes.uid, changes.gid) = (id_of(Who::User, user, uid)?, id_of(Who::Group, group, gid)?);
        changes.uid.or(changes.gid).ok_or(Fault::INVAL)?;
        Ok(async move |world: Rc<World>| {
            let open = &world.get::<Container>(container)?.open;
            // Nothing changes in a container without a file system.
            let fs = open.mount().await?;
            Settings { uid: changes.uid, gid: changes.gid, ..Settings::default() }.apply(open).await?;
            fs.root().apply_own(&changes).await?;
            if !fs.is_timed() {
                fs.sync().await?;
            }
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_cont_get_acl(
    container: u64,
    answer: *mut *mut Properties,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        let answer = Out::needed(answer)?;
        Ok(async move |world: Rc<World>| {
            let values = values(&world.get::<Container>(container)?.open, &OWNERSHIP).await?;
            answer.set(properties::given(&OWNERSHIP.into_iter().zip(values).collect())?);
            Ok(())
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}

/// Reads the access list and writes it back, again if another client has changed it in between.
fn edit_acl(container: u64, edit: impl Fn(Acl) -> Result<Acl, Fault> + Send + 'static) -> impl Call {
    async move |world: Rc<World>| {
        let open = &world.get::<Container>(container)?.open;
        loop {
            let before = open.handle().acl_to_edit().await.map_err(Fault::of)?.acl;
            let after = edit(Acl::of_system(&before)?)?.for_system()?;
            if open.handle().swap_acl(before, after).await.map_err(Fault::of)? {
                return Ok(());
            }
        }
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_cont_update_acl(container: u64, list: *const c_void, event: *mut Event) -> c_int {
    let prepare = || {
        // SAFETY: C says that it is a list.
        let entries = Acl::of_system(&unsafe { acl::read(list) }?.for_system()?)?;
        Ok(edit_acl(container, move |acl| acl.updated(entries.clone())))
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_cont_delete_acl(
    container: u64,
    kind: u32,
    name: *const c_char,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        // SAFETY: C says that it is a string.
        let principal = Principal::new(kind, || unsafe { memory::text(name) })?.by_number()?;
        Ok(edit_acl(container, move |acl| acl.without(&principal)))
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}
