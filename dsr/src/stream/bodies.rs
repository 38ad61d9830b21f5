//! The bodies of frames. Integers are little-endian, and a field of bytes has its length before it, in 4 bytes.

use bytes::{Buf, BufMut, Bytes};
use daos_dsm::rpc::{
    control::{
        ATTRIBUTE_NAME_BYTES_MAX, ATTRIBUTE_VALUE_BYTES_MAX, ContainerKind, History, LABEL_BYTES_MAX,
        Schedule,
    },
    object::REQUEST_DATA_BYTES_MAX,
};
use daos_types::{Epoch, KEY_BYTES_MAX, ObjectId, ObjectType};
use uuid::Uuid;

use super::{Frame, Header};
use crate::client::{ARRAY_BYTES_MAX, Action, Patch};

const HEADER: u32 = 1;
const ATTRIBUTE: u32 = 2;
const PATCHES: u32 = 3;
const END: u32 = 4;

const SET: u8 = 1;
const REMOVE: u8 = 2;
const WRITE: u8 = 3;
const PUNCH: u8 = 4;

/// Longer data is not copied into a body.
const COPIED_BYTES_MAX: usize = 16 << 10;
/// What a patch takes beside its keys and data, at most.
const PATCH_BYTES: usize = 49;
/// The longest value of the index table.
const INDEX_BYTES_MAX: usize = 16;

/// What is wrong with a body.
type Flaw = &'static str;

/// A body that is being made.
#[derive(Default)]
struct Body {
    pieces: Vec<Bytes>,
    last: Vec<u8>,
}

impl Body {
    fn field(&mut self, bytes: &[u8]) {
        self.last.put_u32_le(bytes.len() as u32);
        self.last.put_slice(bytes);
    }

    fn data(&mut self, bytes: &Bytes) {
        if bytes.len() <= COPIED_BYTES_MAX {
            return self.field(bytes);
        }
        self.last.put_u32_le(bytes.len() as u32);
        self.pieces.extend([std::mem::take(&mut self.last).into(), bytes.clone()]);
    }

    fn numbers(&mut self, numbers: &[u64]) {
        numbers.iter().for_each(|number| self.last.put_u64_le(*number));
    }

    fn header(&mut self, header: &Header) {
        let history = match header.history {
            History::None => 0,
            History::Seconds(seconds) => seconds,
            History::All => u64::MAX,
        };
        let (every, keep) = header.schedule.map_or((0, 0), |schedule| (schedule.every, schedule.keep));
        self.last.put_slice(header.source.as_bytes());
        self.numbers(&[header.base.0, header.epoch.0, header.taken_ms, history, header.quota, every]);
        self.last.put_u32_le(keep);
        self.last.put_u16_le(header.object_class);
        self.last.put_u8(u8::from(header.kind == ContainerKind::Transactional));
        self.field(header.layout.as_bytes());
        self.field(header.name.as_ref().map_or(&[], |name| name.as_str().as_bytes()));
    }

    fn patch(&mut self, Patch { object, dkey, akey, action }: &Patch) {
        self.last.put_slice(&object.to_bytes());
        self.field(dkey);
        self.field(akey);
        match action {
            Action::Set(value) => {
                self.last.put_u8(SET);
                self.data(value);
            }
            Action::Remove => self.last.put_u8(REMOVE),
            Action::Write(offset, data) => {
                self.last.put_u8(WRITE);
                self.numbers(&[*offset]);
                self.data(data);
            }
            Action::Punch(range) => {
                self.last.put_u8(PUNCH);
                self.numbers(&[range.start, range.end]);
            }
        }
    }

    fn end(mut self, kind: u32) -> (u32, Vec<Bytes>) {
        self.pieces.push(self.last.into());
        (kind, self.pieces)
    }
}

/// Kind and body of a frame. Patches are divided among bodies of about `bytes`.
pub(super) fn encode(frame: &Frame, bytes: usize) -> Vec<(u32, Vec<Bytes>)> {
    let (mut bodies, mut body) = (Vec::new(), Body::default());
    let kind = match frame {
        Frame::Header(header) => {
            body.header(header);
            HEADER
        }
        Frame::Attribute(name, value) => {
            body.field(name.as_bytes());
            body.field(value);
            ATTRIBUTE
        }
        Frame::Patches(patches) => {
            let mut filled = 0;
            for patch in patches {
                let length = PATCH_BYTES + patch.dkey.len() + patch.akey.len() + patch.data_bytes();
                if filled > 0 && filled + length > bytes {
                    bodies.push(std::mem::take(&mut body).end(PATCHES));
                    filled = 0;
                }
                filled += length;
                body.patch(patch);
            }
            PATCHES
        }
        Frame::End => END,
    };
    bodies.push(body.end(kind));
    bodies
}

/// What is left of a body that is being read.
struct Rest(Bytes);

impl Rest {
    fn take(&mut self, length: usize) -> Result<Bytes, Flaw> {
        (length <= self.0.len()).then(|| self.0.split_to(length)).ok_or("it ends within a field")
    }

    fn number(&mut self, bytes: usize) -> Result<u64, Flaw> {
        Ok(self.take(bytes)?.get_uint_le(bytes))
    }

    fn field(&mut self, bytes_max: usize) -> Result<Bytes, Flaw> {
        match self.number(4)? as usize {
            length if length > bytes_max => Err("a field is too long"),
            length => self.take(length),
        }
    }

    fn text(&mut self, bytes_max: usize) -> Result<String, Flaw> {
        String::from_utf8(self.field(bytes_max)?.to_vec()).map_err(|_| "a name is no UTF-8")
    }

    fn header(&mut self) -> Result<Header, Flaw> {
        let source = Uuid::from_u128(self.take(16)?.get_u128());
        let (base, epoch, taken_ms) = (Epoch(self.number(8)?), Epoch(self.number(8)?), self.number(8)?);
        let history = match self.number(8)? {
            0 => History::None,
            u64::MAX => History::All,
            seconds => History::Seconds(seconds),
        };
        let (quota, every, keep) = (self.number(8)?, self.number(8)?, self.number(4)? as u32);
        let schedule = ((every, keep) != (0, 0)).then_some(Schedule { every, keep });
        let object_class = self.number(2)? as u16;
        let kind = match self.number(1)? {
            0 => ContainerKind::Timed,
            1 => ContainerKind::Transactional,
            _ => return Err("there is no such kind of container"),
        };
        let (layout, name) = (self.text(LABEL_BYTES_MAX)?, self.text(LABEL_BYTES_MAX)?);
        let name = (!name.is_empty())
            .then(|| name.try_into())
            .transpose()
            .map_err(|_| "the snapshot's name is no label")?;
        if base > epoch || epoch == Epoch::MAX || schedule.is_some_and(|schedule| !schedule.is_possible()) {
            return Err("its epochs or its schedule are impossible");
        }
        Ok(Header {
            source,
            base,
            epoch,
            taken_ms,
            name,
            kind,
            layout,
            object_class,
            history,
            quota,
            schedule,
        })
    }

    fn patch(&mut self) -> Result<Patch, Flaw> {
        let object = ObjectId::from_bytes(&self.take(24)?).ok_or("an object has an impossible ID")?;
        let (dkey, akey) = (self.field(KEY_BYTES_MAX)?.to_vec(), self.field(KEY_BYTES_MAX)?.to_vec());
        let action = match self.number(1)? as u8 {
            SET if Patch::is_of_index(object) => Action::Set(self.field(INDEX_BYTES_MAX)?),
            SET => Action::Set(self.field(REQUEST_DATA_BYTES_MAX as usize)?),
            REMOVE => Action::Remove,
            WRITE => Action::Write(self.number(8)?, self.field(REQUEST_DATA_BYTES_MAX as usize)?),
            PUNCH => Action::Punch(self.number(8)?..self.number(8)?),
            _ => return Err("there is no such change"),
        };
        let bytes = match &action {
            Action::Set(_) | Action::Remove => None,
            Action::Write(offset, data) => Some(*offset..offset.saturating_add(data.len() as u64)),
            Action::Punch(range) => Some(range.clone()),
        };
        let fits = match object.object_type() {
            ObjectType::Array => dkey.is_empty() && akey.is_empty() && bytes.is_some(),
            ObjectType::KeyValue => akey.is_empty() && bytes.is_none(),
            ObjectType::Document => true,
        };
        match fits && bytes.is_none_or(|bytes| !bytes.is_empty() && bytes.end <= ARRAY_BYTES_MAX) {
            true => Ok(Patch { object, dkey, akey, action }),
            false => Err("a change does not fit its object"),
        }
    }
}

/// The frame that a body is.
pub(super) fn decode(kind: u32, body: Bytes) -> Result<Frame, Flaw> {
    let mut rest = Rest(body);
    let frame = match kind {
        HEADER => Frame::Header(rest.header()?),
        ATTRIBUTE => Frame::Attribute(
            rest.text(ATTRIBUTE_NAME_BYTES_MAX)?,
            rest.field(ATTRIBUTE_VALUE_BYTES_MAX)?.to_vec(),
        ),
        PATCHES => Frame::Patches(
            std::iter::from_fn(|| (!rest.0.is_empty()).then(|| rest.patch())).collect::<Result<_, _>>()?,
        ),
        END => Frame::End,
        _ => return Err("there is no such kind of frame"),
    };
    if matches!(&frame, Frame::Attribute(name, _) if name.is_empty()) {
        return Err("an attribute has no name");
    }
    if rest.0.is_empty() { Ok(frame) } else { Err("it is longer than its fields") }
}
