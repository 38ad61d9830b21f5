//! The busiest objects and keys of one xstream. Requests are sampled only while somebody watches.

use std::{
    cell::{Cell, RefCell},
    time::Duration,
};

use daos_dsm::{
    rpc::{
        clients::Claim,
        object::{Enumerate, ObjectRequest, Open, Procedure, Transact, parse_parts},
        object_procedure as procedures,
        top::{Ranking, Rates, Subject, Sums},
    },
    sketch::Sketch,
};
use daos_types::{ObjectId, ObjectType};
use daos_xstream::Rng;
use uuid::Uuid;

/// A measurement begins with each request. After so many samples it takes half as many, down to one in [`STRIDE_MAX`].
const SAMPLES_PER_STRIDE: u64 = 256;
const STRIDE_MAX: u64 = 64;

#[derive(Default)]
pub(super) struct Samples {
    /// In this measurement.
    taken: Cell<u64>,
    /// Requests until the next sample.
    countdown: Cell<u64>,
    sketch: RefCell<Sketch<Subject>>,
    /// That of the last measurement.
    ranking: RefCell<Ranking>,
}

impl Samples {
    /// Looks at a request to this pool and container.
    pub fn see(&self, rng: &impl Rng, place: (Uuid, Uuid), procedure: u8, body: &[u8]) {
        if self.countdown.replace(self.countdown.get().saturating_sub(1)) > 0 {
            return;
        }
        let stride = STRIDE_MAX.min(1 << (self.taken.get() / SAMPLES_PER_STRIDE).min(32));
        self.taken.update(|taken| taken + 1);
        // Not a fixed distance, which the rhythm of a program could match.
        self.countdown.set(rng.next_u64() % (2 * stride - 1));
        let Some((object, dkey, [read, written])) = subject_of(procedure, body) else { return };
        // The keys of an array are its chunks.
        let dkey = if object.object_type() == ObjectType::Array { b"" } else { dkey };
        let subject = Subject::Object(place, object, Claim::new(&String::from_utf8_lossy(dkey)));
        let rates = Rates::new(stride, stride.saturating_mul(read), stride.saturating_mul(written));
        self.sketch.borrow_mut().add(&subject, rates);
    }

    /// Ends a measurement of this span, and begins the next.
    pub fn measure(&self, span: Duration) {
        let ((subjects, error), mut sums) = (self.sketch.borrow_mut().take(), Sums::default());
        subjects
            .into_iter()
            .for_each(|(subject, counts)| sums.add(subject, None, counts.gathered_over(span)));
        self.ranking.replace(sums.ranked(Rates::new(error, 0, 0).gathered_over(span).calls));
        self.taken.set(0);
    }

    pub fn ranking(&self) -> Ranking {
        self.ranking.borrow().clone()
    }
}

/// The object and the distribution key of a request, and the bytes that it reads and writes in bulk. A transaction counts for its first part.
fn subject_of(procedure: u8, body: &[u8]) -> Option<(ObjectId, &[u8], [u64; 2])> {
    let parse = |kind, body| ObjectRequest::parse(kind, body).ok();
    let request = match procedure {
        procedures::UPDATE => parse(Procedure::Update, body)?,
        procedures::UPDATE_STAGED | procedures::UPDATE_IF_STAGED => {
            parse(Procedure::Update, body.split_last_chunk::<8>()?.0)?
        }
        procedures::FETCH => parse(Procedure::Fetch, body)?,
        procedures::PUNCH => parse(Procedure::Punch, body)?,
        procedures::QUERY => parse(Procedure::Query, body)?,
        procedures::OPEN => Open::parse(body).ok()?.0,
        procedures::TRANSACT => {
            parse_parts(Transact::parse(body).ok()?.parts).ok()?.into_iter().next()?.request
        }
        procedures::ENUMERATE => return Some((Enumerate::parse(body).ok()?.object?, b"", [0; 2])),
        _ => return None,
    };
    let bytes = match procedure {
        procedures::FETCH if request.is_bulk() => [request.records().map(|record| record.length).sum(), 0],
        procedures::FETCH | procedures::OPEN | procedures::QUERY => [0; 2],
        _ => [0, request.data_length()],
    };
    Some((
        request.object(),
        request.dkey(),
        bytes.map(|bytes| bytes.min(daos_dsm::rpc::object::REQUEST_DATA_BYTES_MAX)),
    ))
}
