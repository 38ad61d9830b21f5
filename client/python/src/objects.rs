//! Objects: key-value stores, arrays and documents.
//!
//! Reads take an `epoch`, and show the state of then. Writes take one in a transactional container: one that is held.

use std::{collections::BTreeMap, rc::Rc};

use daos::{Anchor, DaosError, Edit, Fetched, IoBuffer, ObjectId, Page, ReadScope, Wanted};
use daos_map::Access;
use daos_xstream::join_all;
use pyo3::{
    exceptions::PyKeyError,
    prelude::*,
    types::{PyBytes, PyDict, PyList},
};

use crate::{
    calls::{There, nothing, object, plain},
    epochs::{Opened, refused},
    memory::{Data, Mapped, Memory, Name, check_room},
    optimistic::OptimisticTransaction,
};

/// Keys that one request lists.
const KEYS_AT_ONCE: u32 = 1000;
/// Bytes of records that surely fit into one request, and what each takes besides key and value.
const REQUEST_BYTES: usize = 12 << 10;
const RECORD_BYTES: usize = 32;

fn names(py: Python<'_>, names: Vec<Vec<u8>>) -> PyResult<Py<PyAny>> {
    object(PyList::new(py, names.iter().map(|name| PyBytes::new(py, name)))?)
}

/// Records in groups that fit into one request each.
fn groups(values: &BTreeMap<Name, Data>) -> Vec<Vec<(&[u8], &[u8])>> {
    let (mut groups, mut room) = (Vec::new(), 0);
    for (key, value) in values {
        let (key, value) = (&key.0[..], value.0.as_slice());
        let bytes = RECORD_BYTES + key.len() + value.len();
        if bytes > room {
            groups.push(Vec::new());
            room = REQUEST_BYTES;
        }
        room = room.saturating_sub(bytes);
        groups.last_mut().expect("there is room in it").push((key, value));
    }
    groups
}

/// All pages of a listing.
async fn all(
    page: impl AsyncFn(&Anchor) -> Result<Page<Vec<u8>>, DaosError>,
) -> Result<Vec<Vec<u8>>, DaosError> {
    let (mut items, mut anchor) = (Vec::new(), Anchor::default());
    loop {
        let page = page(&anchor).await?;
        items.extend(page.items);
        match page.next {
            Some(next) => anchor = next,
            None => return Ok(items),
        }
    }
}

/// A key-value store. Keys are bytes or text, values bytes of any kind. It can be used like a `dict`, too.
#[pyclass(frozen, module = "daos")]
pub struct Kv(pub There, pub ObjectId);

#[pymethods]
impl Kv {
    /// The same store, whose calls are awaited.
    #[getter]
    fn aio(&self) -> Self {
        Self(self.0.to_async(), self.1)
    }

    /// The same store, whose calls are a part of an optimistic transaction.
    fn within(&self, py: Python<'_>, transaction: &OptimisticTransaction) -> PyResult<Py<PyAny>> {
        transaction.take_in(py, (&self.0, self.1), daos::Container::kv, Self)
    }

    /// The ID by which the store is found again.
    #[getter]
    fn id(&self) -> String {
        self.1.to_string()
    }

    /// The value of a key; `default` if it has none.
    #[pyo3(signature = (key, default = None, *, epoch = None))]
    fn get(
        &self,
        py: Python<'_>,
        key: Name,
        default: Option<Py<PyAny>>,
        epoch: Option<u64>,
    ) -> PyResult<Py<PyAny>> {
        let get = move |kv: Rc<Opened<daos::Kv>>, _| async move {
            kv.reading(epoch, ReadScope::Key(&key.0), async |at| kv.get(at, &key.0).await).await
        };
        self.0.call(py, get, move |py, fetched: Fetched| match fetched.value() {
            Some(value) => object(PyBytes::new(py, &value)),
            None => Ok(default.unwrap_or_else(|| py.None())),
        })
    }

    /// Sets the value of a key.
    #[pyo3(signature = (key, value, *, epoch = None))]
    fn put(&self, py: Python<'_>, key: Name, value: Data, epoch: Option<u64>) -> PyResult<Py<PyAny>> {
        let put = move |kv: Rc<Opened<daos::Kv>>, _| async move {
            match kv.transaction(epoch)? {
                Some(transaction) => transaction.put(&kv, &key.0, value.0.as_slice()),
                None => kv.put(kv.writes(epoch)?, &key.0, value.0.as_slice()).await,
            }
        };
        self.0.call(py, put, nothing)
    }

    /// Sets the values of many keys, which takes hardly longer than one.
    #[pyo3(signature = (values, *, epoch = None))]
    fn update(
        &self,
        py: Python<'_>,
        values: BTreeMap<Name, Data>,
        epoch: Option<u64>,
    ) -> PyResult<Py<PyAny>> {
        let put = move |kv: Rc<Opened<daos::Kv>>, _| async move {
            if let Some(transaction) = kv.transaction(epoch)? {
                return values
                    .iter()
                    .try_for_each(|(key, value)| transaction.put(&kv, &key.0, value.0.as_slice()));
            }
            // All have begun before anything else is done: who gives up a transaction gives up all of it.
            let groups = groups(&values);
            let at = kv.writes(epoch)?;
            let written = join_all(groups.iter().map(|records| kv.put_all(at, records))).await;
            written.into_iter().collect()
        };
        self.0.call(py, put, nothing)
    }

    /// Sets the value of a key that has none. Returns whether it did.
    fn insert(&self, py: Python<'_>, key: Name, value: Data) -> PyResult<Py<PyAny>> {
        let insert = move |kv: Rc<Opened<daos::Kv>>, _| async move {
            kv.writes(None)?;
            kv.insert(&key.0, value.0.as_slice()).await
        };
        self.0.call(py, insert, plain)
    }

    /// Sets the value of a key if it still is `old`. Returns whether it did.
    fn replace(&self, py: Python<'_>, key: Name, old: Data, new: Data) -> PyResult<Py<PyAny>> {
        let replace = move |kv: Rc<Opened<daos::Kv>>, _| async move {
            kv.writes(None)?;
            kv.replace(&key.0, old.0.as_slice(), new.0.as_slice()).await
        };
        self.0.call(py, replace, plain)
    }

    /// Removes a key, whether it is there or not.
    #[pyo3(signature = (key, *, epoch = None))]
    fn remove(&self, py: Python<'_>, key: Name, epoch: Option<u64>) -> PyResult<Py<PyAny>> {
        let remove = move |kv: Rc<Opened<daos::Kv>>, _| async move {
            match kv.transaction(epoch)? {
                Some(transaction) => transaction.remove(&kv, &key.0),
                None => kv.remove(kv.writes(epoch)?, &[&key.0]).await,
            }
        };
        self.0.call(py, remove, nothing)
    }

    /// All keys.
    #[pyo3(signature = (*, epoch = None))]
    fn keys(&self, py: Python<'_>, epoch: Option<u64>) -> PyResult<Py<PyAny>> {
        let list = move |kv: Rc<Opened<daos::Kv>>, _| async move {
            let list = async |at| all(async |anchor| kv.list(at, anchor, KEYS_AT_ONCE).await).await;
            kv.reading(epoch, ReadScope::Object, list).await
        };
        self.0.call(py, list, names)
    }

    /// Removes everything.
    #[pyo3(signature = (*, epoch = None))]
    fn clear(&self, py: Python<'_>, epoch: Option<u64>) -> PyResult<Py<PyAny>> {
        let clear = move |kv: Rc<Opened<daos::Kv>>, _| async move {
            match kv.transaction(epoch)? {
                Some(transaction) => transaction.punch(&**kv),
                None => kv.punch(kv.writes(epoch)?).await,
            }
        };
        self.0.call(py, clear, nothing)
    }

    fn __getitem__(&self, py: Python<'_>, key: Py<PyAny>) -> PyResult<Py<PyAny>> {
        self.0.check_sync()?;
        let found = self.get(py, key.extract(py)?, None, None)?;
        if found.is_none(py) { Err(PyKeyError::new_err(key)) } else { Ok(found) }
    }

    fn __setitem__(&self, py: Python<'_>, key: Name, value: Data) -> PyResult<()> {
        self.0.check_sync()?;
        self.put(py, key, value, None).map(drop)
    }

    fn __delitem__(&self, py: Python<'_>, key: Py<PyAny>) -> PyResult<()> {
        self.__getitem__(py, key.clone_ref(py))?;
        self.remove(py, key.extract(py)?, None).map(drop)
    }

    fn __contains__(&self, py: Python<'_>, key: Name) -> PyResult<bool> {
        self.0.check_sync()?;
        Ok(!self.get(py, key, None, None)?.is_none(py))
    }

    fn __iter__(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.0.check_sync()?;
        self.keys(py, None)?.call_method0(py, "__iter__")
    }
}

/// An array of bytes. Where nothing was written it reads as zeros.
#[pyclass(frozen, module = "daos")]
pub struct Array(pub There, pub ObjectId);

#[pymethods]
impl Array {
    /// The same array, whose calls are awaited.
    #[getter]
    fn aio(&self) -> Self {
        Self(self.0.to_async(), self.1)
    }

    /// The same array, whose calls are a part of an optimistic transaction.
    fn within(&self, py: Python<'_>, transaction: &OptimisticTransaction) -> PyResult<Py<PyAny>> {
        transaction.take_in(py, (&self.0, self.1), daos::Container::array, Self)
    }

    /// The ID by which the array is found again.
    #[getter]
    fn id(&self) -> String {
        self.1.to_string()
    }

    /// Writes bytes at an offset: `bytes`, or an array of numpy.
    #[pyo3(signature = (offset, data, *, epoch = None))]
    fn write(&self, py: Python<'_>, offset: u64, data: Data, epoch: Option<u64>) -> PyResult<Py<PyAny>> {
        let write = move |array: Rc<Opened<daos::Array>>, _| async move {
            match array.transaction(epoch)? {
                Some(transaction) => transaction.write_at(&array, offset, data.0.as_slice()).await,
                None => array.write(array.writes(epoch)?, offset, data.0).await.1,
            }
        };
        self.0.call(py, write, nothing)
    }

    /// Reads so many bytes at an offset. `numpy.frombuffer(array.read(0, 800), "f8")` makes an array of numpy without a copy.
    #[pyo3(signature = (offset, length, *, epoch = None))]
    fn read(&self, py: Python<'_>, offset: u64, length: usize, epoch: Option<u64>) -> PyResult<Py<PyAny>> {
        check_room(length)?;
        let read = move |array: Rc<Opened<daos::Array>>, _| async move {
            let read = async |at| {
                let (bytes, read) = array.read(at, offset, IoBuffer::for_overwrite(length)).await;
                read.map(|_| bytes)
            };
            array.reading(epoch, ReadScope::Bytes(offset..offset.saturating_add(length as u64)), read).await
        };
        self.0.call(py, read, |py, bytes: IoBuffer| plain(py, Memory::new(bytes)))
    }

    /// Maps so many bytes at an offset into memory, as they are in a snapshot. That has to stay for as long as the mapping is used.
    ///
    /// If it is `writable`, changes stay in this process until `store` writes them.
    #[pyo3(signature = (offset, length, snapshot, *, writable = false))]
    fn map(
        &self,
        py: Python<'_>,
        offset: u64,
        length: u64,
        snapshot: u64,
        writable: bool,
    ) -> PyResult<Py<PyAny>> {
        let (bytes, access) =
            (offset..offset.saturating_add(length), if writable { Access::Update } else { Access::Read });
        let map = move |array: Rc<Opened<daos::Array>>, _| async move {
            daos_map::Mapping::open(&array.container, array.id(), bytes, daos::Epoch(snapshot), access)
        };
        self.0.call(py, map, |py, mapping| plain(py, Mapped(mapping.into())))
    }

    /// Writes the pages of a mapping that were changed since the last time.
    #[pyo3(signature = (mapping, *, epoch = None))]
    fn store(&self, py: Python<'_>, mapping: &Mapped, epoch: Option<u64>) -> PyResult<Py<PyAny>> {
        let mapping = mapping.0.clone();
        let store = move |array: Rc<Opened<daos::Array>>, _| async move {
            mapping.store(&array, array.writes(epoch)?).await
        };
        self.0.call(py, store, nothing)
    }

    /// One more than the last offset that holds a byte.
    #[pyo3(signature = (*, epoch = None))]
    fn size(&self, py: Python<'_>, epoch: Option<u64>) -> PyResult<Py<PyAny>> {
        let size = move |array: Rc<Opened<daos::Array>>, _| async move {
            array.reading(epoch, ReadScope::Object, async |at| array.size(at).await).await
        };
        self.0.call(py, size, plain)
    }

    /// Removes the bytes from `start` up to `end`, or all.
    #[pyo3(signature = (start = 0, end = u64::MAX >> 1, *, epoch = None))]
    fn remove(&self, py: Python<'_>, start: u64, end: u64, epoch: Option<u64>) -> PyResult<Py<PyAny>> {
        let remove = move |array: Rc<Opened<daos::Array>>, _| async move {
            match array.transaction(epoch)? {
                Some(transaction) => transaction.punch_range(&array, start..end),
                None => array.punch_range(array.writes(epoch)?, start, end).await,
            }
        };
        self.0.call(py, remove, nothing)
    }
}

/// Values below two keys. What lies below one of the first kind changes as a whole.
#[pyclass(frozen, module = "daos")]
pub struct Document(pub There, pub ObjectId);

#[pymethods]
impl Document {
    /// The same document, whose calls are awaited.
    #[getter]
    fn aio(&self) -> Self {
        Self(self.0.to_async(), self.1)
    }

    /// The same document, whose calls are a part of an optimistic transaction.
    fn within(&self, py: Python<'_>, transaction: &OptimisticTransaction) -> PyResult<Py<PyAny>> {
        transaction.take_in(py, (&self.0, self.1), daos::Container::document, Self)
    }

    /// The ID by which the document is found again.
    #[getter]
    fn id(&self) -> String {
        self.1.to_string()
    }

    /// Sets values below a key.
    #[pyo3(signature = (key, values, *, epoch = None))]
    fn update(
        &self,
        py: Python<'_>,
        key: Name,
        values: BTreeMap<Name, Data>,
        epoch: Option<u64>,
    ) -> PyResult<Py<PyAny>> {
        let update = move |document: Rc<Opened<daos::Document>>, _| async move {
            let records: Vec<_> =
                values.iter().map(|(key, value)| (&key.0[..], value.0.as_slice())).collect();
            let Some(transaction) = document.transaction(epoch)? else {
                return document.update(document.writes(epoch)?, &key.0, &records).await;
            };
            let edits: Vec<_> = records.into_iter().map(|(akey, value)| Edit::Set { akey, value }).collect();
            transaction.edit(&document, &key.0, &edits).await
        };
        self.0.call(py, update, nothing)
    }

    /// The values below a key, of all keys there or of some. Arrays of records are left out.
    #[pyo3(signature = (key, keys = None, *, epoch = None))]
    fn get(
        &self,
        py: Python<'_>,
        key: Name,
        keys: Option<Vec<Name>>,
        epoch: Option<u64>,
    ) -> PyResult<Py<PyAny>> {
        let get = move |document: Rc<Opened<daos::Document>>, _| async move {
            let get = async |at| {
                let keys = match keys {
                    Some(keys) => keys.into_iter().map(|key| key.0).collect(),
                    None => {
                        all(async |anchor| document.list_akeys(at, &key.0, anchor, KEYS_AT_ONCE).await)
                            .await?
                    }
                };
                let wanted: Vec<_> = keys.iter().map(|key| &key[..]).collect();
                let found = document.fetch(at, &key.0, &wanted).await?;
                let found = keys.iter().cloned().zip(found.into_iter().map(Fetched::value));
                Ok(found.filter_map(|(key, value)| Some((key, value?))).collect::<Vec<_>>())
            };
            document.reading(epoch, ReadScope::Key(&key.0), get).await
        };
        self.0.call(py, get, |py, found: Vec<(Vec<u8>, Vec<u8>)>| {
            let values = PyDict::new(py);
            for (key, value) in found {
                values.set_item(PyBytes::new(py, &key), PyBytes::new(py, &value))?;
            }
            object(values)
        })
    }

    /// Writes records of `size` bytes each, from the index `first` on, into the array `name` below a key. Only in a usual container.
    #[pyo3(signature = (key, name, first, data, *, size = 1))]
    fn write_records(
        &self,
        py: Python<'_>,
        key: Name,
        name: Name,
        first: u64,
        data: Data,
        size: u64,
    ) -> PyResult<Py<PyAny>> {
        let write = move |document: Rc<Opened<daos::Document>>, _| async move {
            let edits = [Edit::Write { akey: &name.0, record_bytes: size, first, data: data.0.as_slice() }];
            let edit =
                async |transaction: &daos::Transaction| transaction.edit(&document, &key.0, &edits).await;
            match document.transaction(None)? {
                Some(transaction) => edit(&transaction).await,
                None => document.container.transact(edit).await,
            }
        };
        self.0.call(py, write, nothing)
    }

    /// Where the array `name` below a key has records: their size, and a list of (first index, count). `None` if there is no such array.
    #[pyo3(signature = (key, name, *, epoch = None))]
    fn records(&self, py: Python<'_>, key: Name, name: Name, epoch: Option<u64>) -> PyResult<Py<PyAny>> {
        let look = move |document: Rc<Opened<daos::Document>>, _| async move {
            let look = async |at| document.record_map(at, &key.0, &name.0).await;
            let Some(map) = document.reading(epoch, ReadScope::Key(&key.0), look).await? else {
                return Ok(None);
            };
            let runs = map.runs.chunk_by(|(last, _), (next, _)| last.end == next.start);
            let joined = runs.map(|runs| (runs[0].0.start, runs[runs.len() - 1].0.end - runs[0].0.start));
            Ok(Some((map.record_bytes, joined.collect::<Vec<_>>())))
        };
        self.0.call(py, look, plain)
    }

    /// Reads `count` records of `size` bytes each, from the index `first` on. Those that are missing are zeros.
    #[pyo3(signature = (key, name, first, count, *, size = 1, epoch = None))]
    #[expect(clippy::too_many_arguments, reason = "those of Python")]
    fn read_records(
        &self,
        py: Python<'_>,
        key: Name,
        name: Name,
        first: u64,
        count: usize,
        size: usize,
        epoch: Option<u64>,
    ) -> PyResult<Py<PyAny>> {
        check_room(count.saturating_mul(size))?;
        let read = move |document: Rc<Opened<daos::Document>>, _| async move {
            let (akey, record_bytes, count) = (&name.0[..], size as u64, count as u64);
            let wanted = [Wanted::Records { akey, record_bytes, first, count }, Wanted::RecordSize(akey)];
            let read = async |at| document.read(at, &key.0, &wanted).await;
            let mut found = document.reading(epoch, ReadScope::Key(&key.0), read).await?;
            match found[1].record_size().filter(|stored| *stored != record_bytes) {
                Some(stored) => {
                    Err(refused(&format!("these records have {stored} bytes each: pass size={stored}")))
                }
                None => Ok(found.swap_remove(0).bytes),
            }
        };
        self.0.call(py, read, |py, bytes: Vec<u8>| object(PyBytes::new(py, &bytes)))
    }

    /// Removes a key with all below it.
    #[pyo3(signature = (key, *, epoch = None))]
    fn remove(&self, py: Python<'_>, key: Name, epoch: Option<u64>) -> PyResult<Py<PyAny>> {
        let remove = move |document: Rc<Opened<daos::Document>>, _| async move {
            match document.transaction(epoch)? {
                Some(transaction) => transaction.remove_dkey(&document, &key.0),
                None => document.remove_dkey(document.writes(epoch)?, &key.0).await,
            }
        };
        self.0.call(py, remove, nothing)
    }

    /// All keys of the first kind.
    #[pyo3(signature = (*, epoch = None))]
    fn keys(&self, py: Python<'_>, epoch: Option<u64>) -> PyResult<Py<PyAny>> {
        let list = move |document: Rc<Opened<daos::Document>>, _| async move {
            let list =
                async |at| all(async |anchor| document.list_dkeys(at, anchor, KEYS_AT_ONCE).await).await;
            document.reading(epoch, ReadScope::Object, list).await
        };
        self.0.call(py, list, names)
    }
}
