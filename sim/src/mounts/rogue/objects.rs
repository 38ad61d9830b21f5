//! Made-up bodies of the object procedures. They have a fixed layout, so their types say too little.

use daos_dsm::rpc::{
    control::encode,
    history::DifferencesRequest,
    keys::KeysRequest,
    object::{
        EPOCH_NOW, Enumerate, EnumerateKind, HEADER_BYTES, Note, Open, Procedure, REQUEST_DATA_BYTES_MAX,
        ReadRecord, UpdateRecord, UseOf, Watched, anchor_after, encode_enumerate, encode_fetch,
        encode_flagged_query, encode_open, encode_part, encode_places, encode_punch, encode_query,
        encode_transact, encode_update, encode_use, encode_watch, flags, index_table,
    },
    object_procedure,
    pieces::PieceRequest,
    transit,
};
use daos_dsp::layout::akey;
use daos_types::{Epoch, ObjectId, ObjectType};
use daos_xstream::{Access, IoBuffer, PeerId, RemoteBuffer, rpc::Endpoint};
use daos_xstream_sim::{SimEnv, SimExposed};

use super::{memory::Memory, procedures::any};

/// The most memory that is exposed for one request. A request may claim more.
const ROOM_BYTES_MAX: u64 = 256 << 10;
/// Where the number of a change lies in its header: the last two words.
const CALL_PLACE: usize = HEADER_BYTES - 16;

/// A request that is being made up.
pub(super) struct Draft<'a> {
    pub(super) memory: &'a Memory,
    pub(super) endpoint: &'a Endpoint<SimEnv>,
    pub(super) peer: PeerId,
    /// The ordinal of its target, and how many there are.
    pub(super) ordinal: (usize, usize),
    /// Of the container whose handle it names.
    pub(super) is_timed: bool,
    pub(super) exposed: Vec<SimExposed>,
}

impl Draft<'_> {
    pub(super) fn expose(&mut self, buffer: IoBuffer, access: Access) -> RemoteBuffer {
        let Ok((exposed, mut remote)) = self.endpoint.expose(self.peer, buffer, access) else {
            return RemoteBuffer::default();
        };
        self.exposed.push(exposed);
        if self.memory.one_in(16) {
            remote.length = self.memory.boundary();
        }
        remote
    }

    /// The place and checksum of a request that is too long for a message.
    fn by_bulk(&mut self, request: &[u8]) -> Vec<u8> {
        [&place_of(self.expose(IoBuffer::copy_of(request), Access::Read))[..], &transit::checksum(request)]
            .concat()
    }

    fn epoch(&self) -> Epoch {
        match self.memory.below(10) {
            0 | 1 => Epoch(self.memory.number("epoch")),
            _ if self.is_timed => EPOCH_NOW,
            _ => Epoch(1 + self.memory.below(8) as u64),
        }
    }
}

pub(super) fn place_of(remote: RemoteBuffer) -> Vec<u8> {
    [remote.key, remote.offset, remote.length].map(u64::to_le_bytes).concat()
}

fn key_in(memory: &Memory, object: ObjectId, kinds: &[ObjectType]) -> Vec<u8> {
    if kinds.contains(&object.object_type()) { memory.key() } else { Vec::new() }
}

fn dkey_in(memory: &Memory, object: ObjectId) -> Vec<u8> {
    key_in(memory, object, &[ObjectType::Document])
}

fn offset(memory: &Memory) -> u64 {
    match memory.below(5) {
        0 => memory.boundary(),
        1 => (1 << 63) - memory.pick(&[1, 2, 4096, 8192]),
        _ => memory.pick(&[0, 1, 100, 4096, 8192, 30_000]),
    }
}

/// What a record borrows.
struct Stuff {
    key: Vec<u8>,
    data: Vec<u8>,
    is_extent: bool,
}

fn stuff(memory: &Memory, object: ObjectId) -> Vec<Stuff> {
    let count = memory.length().min(300);
    let one = |_| Stuff {
        key: if count > 3 {
            Vec::new()
        } else {
            key_in(memory, object, &[ObjectType::KeyValue, ObjectType::Document])
        },
        data: vec![
            1 + memory.below(2) as u8;
            if count > 3 { 8 } else { memory.pick(&[0, 1, 8, 8, 600, 4096, 8192, 70_000]) }
        ],
        is_extent: match object.object_type() {
            ObjectType::Document => memory.one_in(3),
            kind => kind == ObjectType::Array,
        },
    };
    (0..count).map(one).collect()
}

fn record<'a>(memory: &Memory, procedure: Procedure, stuff: &'a Stuff) -> UpdateRecord<'a> {
    let (key, data) = (&stuff.key[..], &stuff.data[..]);
    match (memory.below(36), procedure, stuff.is_extent) {
        (0, _, false) => UpdateRecord::Holds { key, value: data },
        (1, _, false) => UpdateRecord::Free { key },
        (2, ..) => UpdateRecord::AtMost { key, number: memory.number("") },
        (3, _, false) => UpdateRecord::Empty,
        (4, ..) => UpdateRecord::Unused { but: memory.number("") },
        (5, ..) => UpdateRecord::Used { user: memory.number("") },
        (34, ..) => UpdateRecord::Writes { user: memory.number("") },
        (35, _, false) => UpdateRecord::Appends { number: memory.number(""), goes_on: memory.below(2) == 0 },
        (_, Procedure::Punch, true) => {
            UpdateRecord::PunchExtent { key, offset: offset(memory), length: memory.number("") }
        }
        (_, Procedure::Punch, false) | (6..9, _, false) => UpdateRecord::Punch { key },
        (.., true) => UpdateRecord::Extent { key, offset: offset(memory), data },
        (.., false) => UpdateRecord::Value { key, value: data },
    }
}

fn some_flags(memory: &Memory, usual: u16, rare: u16) -> u16 {
    memory.random() as u16 & (usual | if memory.one_in(5) { rare } else { 0 })
}

/// Says which call of which client a change is. Few clients and slots make numbers meet.
fn number_call(memory: &Memory, place: &mut [u8]) {
    let number = if memory.one_in(4) { memory.number("") } else { memory.random() };
    place[..16].copy_from_slice(&[1 + memory.below(2) as u64, number].map(u64::to_le_bytes).concat());
}

/// An update or a punch. A part of a transaction has no epoch, call or buffer of its own.
fn change(draft: &mut Draft<'_>, procedure: Procedure, is_part: bool) -> Vec<u8> {
    let (memory, mut body) = (draft.memory, Vec::new());
    let (object, epoch) = (memory.object(), if is_part { EPOCH_NOW } else { draft.epoch() });
    let (dkey, stuff) = (dkey_in(memory, object), stuff(memory, object));
    let mut records = Vec::from_iter(stuff.iter().map(|stuff| record(memory, procedure, stuff)));
    let mut bits = some_flags(memory, flags::DURABLE | flags::LAST_WINS, flags::REBUILD | flags::GATHERED);
    if procedure == Procedure::Punch {
        if memory.one_in(3) {
            bits |= memory.pick(&[flags::OBJECT, flags::DKEY]);
            records.clear();
        }
        encode_punch(&mut body, object, epoch, bits, &dkey, &records);
    } else {
        let is_watched = memory.one_in(12);
        bits |= some_flags(
            memory,
            0,
            flags::ALL
                & !(flags::BULK
                    | flags::WATCHED
                    | flags::OBJECT
                    | flags::DKEY
                    | flags::PLACES
                    | flags::NEWEST),
        );
        bits |= some_flags(memory, 0, flags::SOLE);
        bits |= if is_watched { flags::WATCHED } else { 0 };
        let data = Vec::from_iter(records.iter().map(UpdateRecord::data)).concat();
        let is_bulk = !is_part && (data.len() > 12_000 || memory.one_in(4));
        let remote = is_bulk.then(|| draft.expose(IoBuffer::copy_of(&data), Access::Read));
        encode_update(&mut body, object, epoch, bits, &dkey, &records, remote);
        if is_watched {
            // A watch follows the object's ID. Its stamp begins the last 13 bytes.
            let mut watch = watch(draft).split_off(object.to_bytes().len());
            let place = watch.len() - 13;
            watch[place..][..8].copy_from_slice(&stamp(memory));
            body.extend(watch);
        }
    }
    if !is_part && memory.one_in(2) {
        number_call(memory, &mut body[CALL_PLACE..]);
    }
    body
}

pub(super) fn update(draft: &mut Draft<'_>) -> Vec<u8> {
    change(draft, Procedure::Update, false)
}

pub(super) fn punch(draft: &mut Draft<'_>) -> Vec<u8> {
    change(draft, Procedure::Punch, false)
}

/// Adds the step of a note's removal that stands for all shards of an array, in a pool of so many vpools.
fn add_walk(memory: &Memory, removal: &mut Vec<u8>, vpools: u32) {
    let number = |likely: u32| if memory.one_in(6) { memory.number("") as u32 } else { likely };
    let numbers = [0, 1, 1, vpools].map(number).map(u32::to_le_bytes);
    let key = [b"walk", numbers.as_flattened(), &[memory.below(2) as u8]].concat();
    encode_part(removal, number(vpools.saturating_sub(1)), Procedure::Punch, |body| {
        encode_punch(
            body,
            index_table(),
            EPOCH_NOW,
            flags::LAST_WINS,
            b"",
            &[UpdateRecord::Punch { key: &key }],
        );
    });
}

fn add_part(draft: &mut Draft<'_>, parts: &mut Vec<u8>, procedure: Procedure) {
    let (memory, (own, count)) = (draft.memory, draft.ordinal);
    let target = match memory.below(16) {
        0 => memory.number("") as u32,
        1..6 => memory.below(count) as u32,
        _ => own as u32,
    };
    let mut body = Vec::new();
    if procedure == Procedure::Note {
        let told = memory.length();
        let mut note = vec![1; told];
        (0..memory.below(3)).for_each(|_| add_part(draft, &mut note, Procedure::Punch));
        if memory.one_in(3) {
            add_walk(memory, &mut note, count as u32);
        }
        let records = [UpdateRecord::Note(Note::new(told, &note))];
        encode_punch(&mut body, memory.object(), EPOCH_NOW, flags::LAST_WINS, b"", &records);
    } else {
        body = change(draft, procedure, true);
    }
    encode_part(parts, target, procedure, |parts| parts.extend(body));
}

pub(super) fn transact(draft: &mut Draft<'_>) -> Vec<u8> {
    let (memory, mut parts, mut body) = (draft.memory, Vec::new(), Vec::new());
    for _ in 0..memory.length().min(4) {
        add_part(
            draft,
            &mut parts,
            memory.pick(&[Procedure::Update, Procedure::Update, Procedure::Punch, Procedure::Note]),
        );
    }
    if parts.len() < 200 && memory.one_in(8) {
        parts = parts.repeat(memory.pick(&[2, 100, 4096]));
    }
    let is_bulk = parts.len() > 12_000 || memory.one_in(8);
    let remote = is_bulk.then(|| draft.expose(IoBuffer::copy_of(&parts), Access::Read));
    encode_transact(&mut body, &parts, remote);
    number_call(memory, &mut body);
    body
}

pub(super) fn ticket(draft: &mut Draft<'_>) -> Vec<u8> {
    (draft.memory.below(2) as u64).to_le_bytes().to_vec()
}

/// Mostly one extent, and often the same, so that an update finds what was staged.
pub(super) fn staged(draft: &mut Draft<'_>) -> Vec<u8> {
    let (memory, mut body) = (draft.memory, Vec::new());
    let array =
        std::iter::repeat_with(|| memory.object()).take(4).find(|id| id.object_type() == ObjectType::Array);
    match array {
        Some(array) => {
            let data = vec![memory.random() as u8; 8192];
            let records =
                [UpdateRecord::Extent { key: b"", offset: memory.pick(&[0, offset(memory)]), data: &data }];
            let remote = draft.expose(IoBuffer::copy_of(&data), Access::Read);
            encode_update(&mut body, array, draft.epoch(), flags::LAST_WINS, b"", &records, Some(remote));
        }
        None => body = update(draft),
    }
    [body, ticket(draft)].concat()
}

pub(super) fn fetch(draft: &mut Draft<'_>) -> Vec<u8> {
    let (memory, mut body) = (draft.memory, Vec::new());
    let (object, is_bulk) = (memory.object(), memory.one_in(3));
    if object.object_type() == ObjectType::Array && memory.one_in(4) {
        encode_places(&mut body, object, draft.epoch(), offset(memory), memory.number(""));
        return body;
    }
    let (stuff, mut bytes) = (stuff(memory, object), 0u64);
    let records = Vec::from_iter(stuff.iter().map(|Stuff { key, data, is_extent }| {
        let length = match memory.below(12) {
            0 => memory.pick(&[REQUEST_DATA_BYTES_MAX, memory.boundary()]),
            _ => data.len() as u64,
        };
        bytes = bytes.saturating_add(length);
        match is_extent {
            true => ReadRecord::Extent { key, offset: offset(memory), length },
            false => ReadRecord::Value { key, room: length },
        }
    }));
    let remote = is_bulk.then(|| {
        let remote = draft.expose(IoBuffer::zeroed(bytes.min(ROOM_BYTES_MAX) as usize), Access::Write);
        RemoteBuffer { length: remote.length.max(bytes), ..remote }
    });
    encode_fetch(&mut body, object, draft.epoch(), &dkey_in(memory, object), &records, remote);
    body
}

pub(super) fn query(draft: &mut Draft<'_>) -> Vec<u8> {
    let (memory, mut body) = (draft.memory, Vec::new());
    let (object, keys) = (memory.object(), (memory.key(), memory.key()));
    let has_keys = object.object_type() == ObjectType::Document && memory.one_in(2);
    encode_query(&mut body, object, draft.epoch(), has_keys.then_some((&keys.0, &keys.1)));
    if memory.one_in(3) {
        body.clear();
        encode_flagged_query(
            &mut body,
            object,
            draft.epoch(),
            some_flags(memory, flags::WIDTH, flags::NEWEST),
        );
    }
    body
}

pub(super) fn enumerate(draft: &mut Draft<'_>) -> Vec<u8> {
    use EnumerateKind::{Akeys, Dkeys, Extents, Keys, Objects, Punches};
    let (memory, mut body) = (draft.memory, Vec::new());
    let object = memory.object();
    let kind = match object.object_type() {
        _ if memory.one_in(4) => Objects,
        ObjectType::KeyValue => Keys,
        ObjectType::Array => Extents,
        ObjectType::Document => memory.pick(&[Dkeys, Dkeys, Akeys, Extents, Punches]),
    };
    let key_for = |kinds: &[_]| if kinds.contains(&kind) { dkey_in(memory, object) } else { Vec::new() };
    let anchor = match memory.below(6) {
        0 => anchor_after(&memory.key()),
        1 => {
            let numbers = (0..memory.below(8)).flat_map(|_| memory.number("").to_be_bytes());
            [memory.below(6) as u8].into_iter().chain(numbers).collect()
        }
        _ => Vec::new(),
    };
    let request = Enumerate {
        object: Some(object),
        epoch: draft.epoch(),
        kind,
        entries_max: memory.number("") as u32,
        dkey: &key_for(&[Akeys, Extents]),
        akey: &key_for(&[Extents]),
        anchor: &anchor,
    };
    encode_enumerate(&mut body, &request);
    body
}

pub(super) fn uses(draft: &mut Draft<'_>) -> Vec<u8> {
    let (memory, mut body) = (draft.memory, Vec::new());
    for _ in 0..memory.length().min(65) {
        encode_use(&mut body, UseOf { object: memory.object(), user: memory.number("").max(1) });
    }
    body
}

pub(super) fn open(draft: &mut Draft<'_>) -> Vec<u8> {
    let (memory, mut body) = (draft.memory, Vec::new());
    let (object, other) = (memory.object(), memory.key());
    let akeys = [akey::ATTRIBUTES, akey::MODE, akey::OBJECT, akey::DATA, &other];
    let akeys = Vec::from_iter(akeys.into_iter().cycle().take(memory.pick(&[0, 1, 5, 5, 5, 17])));
    let open = Open { user: memory.number(""), promise: memory.number(""), begins: !memory.one_in(3) };
    encode_open(&mut body, object, &dkey_in(memory, object), &akeys, open);
    body
}

pub(super) fn watch(draft: &mut Draft<'_>) -> Vec<u8> {
    let (memory, mut body) = (draft.memory, Vec::new());
    let watched = memory.pick(&[Watched::Shard, Watched::Key(memory.key()), Watched::Heads(memory.key())]);
    encode_watch(&mut body, memory.object(), &watched);
    body
}

fn stamp(memory: &Memory) -> [u8; 8] {
    memory.recall(&memory.numbers).unwrap_or(0).to_le_bytes()
}

pub(super) fn stamps(draft: &mut Draft<'_>) -> Vec<u8> {
    (0..draft.memory.length()).flat_map(|_| stamp(draft.memory)).collect()
}

pub(super) fn keys(draft: &mut Draft<'_>) -> Vec<u8> {
    let memory = draft.memory;
    if memory.one_in(4) {
        return any::<KeysRequest>(draft);
    }
    let dkeys = (0..=memory.below(40)).map(|_| memory.key()).collect();
    let akeys = vec![akey::ATTRIBUTES.to_vec(), akey::DATA.to_vec()];
    encode(&KeysRequest { object: memory.object(), epoch: Epoch::MAX, akeys, dkeys })
}

pub(super) fn piece(draft: &mut Draft<'_>) -> Vec<u8> {
    let (procedure, body) = match draft.memory.one_in(2) {
        true => (object_procedure::ENUMERATE, enumerate(draft)),
        false => (object_procedure::DIFFERENCES, any::<DifferencesRequest>(draft)),
    };
    PieceRequest { procedure, skip: draft.memory.number("") as u32, body: &body }.encode()
}

pub(super) fn piece_by_bulk(draft: &mut Draft<'_>) -> Vec<u8> {
    let request = piece(draft);
    draft.by_bulk(&request)
}

pub(super) fn long_read(draft: &mut Draft<'_>) -> Vec<u8> {
    let (procedure, request) = match draft.memory.below(7) {
        0 | 1 => (object_procedure::FETCH, fetch(draft)),
        2 | 3 => (object_procedure::QUERY, query(draft)),
        4 | 5 => (object_procedure::WATCH, watch(draft)),
        _ => (object_procedure::UPDATE, update(draft)),
    };
    [vec![procedure], draft.by_bulk(&request)].concat()
}
