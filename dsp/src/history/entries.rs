//! All names of a file system, by a scan of its targets.

use daos_dsr::client::{ChangeList, Compared, Container};
use daos_types::{Among, Content, Difference, Epoch, ObjectId, ObjectType};
use daos_xstream::{Env, boxed};

use super::is_entry;
use crate::{
    Fs, FsError,
    format::{
        folder::{OWN_DKEY, PARTS},
        layout::akey,
        stored::object_in,
    },
};

/// Values that a scan looks into. The parts of a folder are the longest.
const VALUE_BYTES_MAX: u32 = 1024;

/// One name of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Named {
    /// What the name leads to.
    pub object: ObjectId,
    /// Whether that is a folder, or a part of one.
    pub is_folder: bool,
    /// The folder, or the part of a folder, that has the name.
    pub parent: ObjectId,
    /// Empty if `object` is a part of the folder `parent`, which has spread.
    pub name: Vec<u8>,
}

/// A scan under way. The names come in no order.
pub struct Entries<E: Env>(ChangeList<E>);

impl<E: Env> Entries<E> {
    /// The next names, which may be none; `None` at the end.
    #[boxed]
    pub async fn next(&mut self) -> Result<Option<Vec<Named>>, FsError> {
        let page = self.0.next().await?;
        Ok((!page.is_empty()).then(|| page.iter().flat_map(named_by).collect()))
    }
}

impl<E: Env> Fs<Container<E>> {
    /// Begins a scan of all names. Use it on a file system of [one epoch](Self::at): otherwise it can miss what is moved meanwhile.
    pub fn entries(&self) -> Entries<E> {
        self.entries_since(Epoch::ZERO)
    }

    /// The same for the names that were made, or have changed, after `from`. It fails if the history does not reach back so far.
    pub fn entries_since(&self, from: Epoch) -> Entries<E> {
        let (to, among) = (self.0.read_epoch(), Among::Keyed);
        let compared = Compared { from, to, among, value_bytes_max: VALUE_BYTES_MAX };
        Entries(ChangeList::new(&self.0.targets, compared, Default::default()))
    }
}

/// The objects that a record of a folder leads to.
fn named_by(Difference { object: parent, dkey, akey, content }: &Difference) -> Vec<Named> {
    let Content::Value(value) = content else { return Vec::new() };
    let named = |object: ObjectId, name: &[u8]| Named {
        object,
        is_folder: object.object_type() == ObjectType::Document,
        parent: *parent,
        name: name.to_vec(),
    };
    match &akey[..] {
        PARTS if dkey == OWN_DKEY => {
            value.chunks(24).filter_map(ObjectId::from_bytes).map(|part| named(part, b"")).collect()
        }
        akey::ATTRIBUTES | akey::OBJECT if is_entry(*parent, dkey) => {
            object_in(akey, value).map(|object| named(object, dkey)).into_iter().collect()
        }
        _ => Vec::new(),
    }
}
