//! The storages of an engine: that with which it serves, and the others.
//!
//! # Invariants
//!
//! * One storage of a rank serves. Another one may take over if it has all that was acknowledged.
//! * Sessions of copying have numbers that grow. Who takes over lets nobody write to his storage any more who has begun before.

use serde::{Deserialize, Serialize};

/// Where a storage lies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Place {
    /// With the engine of its rank.
    #[default]
    Own,
    /// With the engine of this rank, as a copy.
    At(u32),
}

impl Place {
    /// The engine that has a storage of this rank which lies here.
    pub fn engine(self, rank: u32) -> u32 {
        match self {
            Self::Own => rank,
            Self::At(holder) => holder,
        }
    }
}

/// The storages of a rank: that of the engine, and copies of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Storages {
    /// The one that serves, and is copied to the others.
    pub serves: Place,
    /// The others.
    pub others: Vec<Other>,
    /// So many others there shall be.
    pub wanted: u8,
    /// The last session of copying.
    pub last: u64,
    /// Who serves has begun to with this number. Sessions before it are over.
    pub turn: u64,
}

/// A storage that does not serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Other {
    /// Where it lies.
    pub place: Place,
    /// What it has.
    pub content: Content,
    /// The last session of copying to it.
    pub session: u64,
}

/// What such a storage has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Content {
    /// Nobody knows.
    Unknown,
    /// Maybe all that was acknowledged, but its engine could not open it. It is tried again if there is nothing better, until another one is taken in.
    Damaged,
    /// All that was acknowledged until another one took over. That one is not taken in yet, and acknowledges nothing.
    Former,
    /// All that was acknowledged until the one that serves began to.
    Behind,
    /// All that is acknowledged.
    Whole,
}

impl Other {
    /// It has everything.
    pub fn can_serve(&self) -> bool {
        matches!(self.content, Content::Former | Content::Whole)
    }

    /// It may take over.
    pub fn may_serve(&self) -> bool {
        self.can_serve() || self.content == Content::Damaged
    }
}

impl Storages {
    /// Whether a copy serves.
    pub fn stands_in(&self) -> bool {
        self.serves != Place::Own
    }

    /// Whether another one may take over.
    pub fn has_another(&self) -> bool {
        self.others.iter().any(Other::may_serve)
    }

    /// Whether one of them lies there.
    pub fn is_at(&self, place: Place) -> bool {
        self.serves == place || self.others.iter().any(|other| other.place == place)
    }

    /// How many of the others have everything.
    pub fn whole(&self) -> usize {
        self.others.iter().filter(|other| other.content == Content::Whole).count()
    }

    /// Whether one may go. One more than there shall be stays until all are whole: it may take the place of another one.
    pub fn has_surplus(&self) -> bool {
        let wanted = usize::from(self.wanted);
        self.others.len() > wanted && (wanted == 0 || self.others.len() > wanted + 1 || self.whole() > wanted)
    }

    /// The number of the next session of copying.
    pub fn new_session(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// One more is to be made, there.
    pub fn add(&mut self, place: Place) {
        let session = self.new_session();
        self.others.push(Other { place, content: Content::Unknown, session });
    }

    /// Some have something else from now on, and what is on the way to them is void.
    pub fn strike_off(mut self, content: impl Fn(&Other) -> Option<Content>) -> Self {
        for mut other in std::mem::take(&mut self.others) {
            if let Some(content) = content(&other) {
                other = Other { content, session: self.new_session(), ..other };
            }
            self.others.push(other);
        }
        self
    }

    /// The storage at `place` serves from now on.
    pub fn taken_over_by(mut self, place: Place) -> Self {
        self.turn = self.last + 1;
        for mut other in std::mem::take(&mut self.others) {
            other.session = self.new_session();
            other.content = match other.content {
                Content::Whole | Content::Former => Content::Former,
                Content::Damaged => Content::Damaged,
                Content::Behind | Content::Unknown => Content::Unknown,
            };
            if other.place == place {
                // Whoever has served has everything.
                (other.place, other.content) = (self.serves, Content::Former);
            }
            self.others.push(other);
        }
        Self { serves: place, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn storages(contents: &[Content]) -> Storages {
        let other = |(content, rank): (&Content, u32)| Other {
            place: Place::At(rank),
            content: *content,
            session: u64::from(rank),
        };
        let others: Vec<Other> = contents.iter().zip(1..).map(other).collect();
        Storages { last: others.len() as u64, others, ..Storages::default() }
    }

    #[test]
    fn who_takes_over_has_everything_and_so_have_those_that_were_whole() {
        let before = storages(&[Content::Whole, Content::Behind, Content::Whole]);
        let after = before.taken_over_by(Place::At(1));
        assert!(after.stands_in() && after.is_at(Place::Own) && after.turn == 4);
        let contents: Vec<_> = after.others.iter().map(|other| (other.place, other.content)).collect();
        let expected = [
            (Place::Own, Content::Former),
            (Place::At(2), Content::Unknown),
            (Place::At(3), Content::Former),
        ];
        assert_eq!(contents, expected);
        assert!(after.others.iter().all(|other| other.session >= after.turn), "earlier ones are over");
    }

    #[test]
    fn one_more_copy_stays_until_all_are_whole() {
        use Content::{Behind, Unknown, Whole};
        let has_surplus =
            |wanted, contents: &[Content]| Storages { wanted, ..storages(contents) }.has_surplus();
        assert!(!has_surplus(1, &[Whole, Unknown]) && has_surplus(1, &[Whole, Whole]));
        assert!(!has_surplus(1, &[Behind, Unknown]), "the one that was whole lacks little");
        assert!(!has_surplus(2, &[Whole, Unknown]) && has_surplus(0, &[Unknown]));
        assert!(has_surplus(1, &[Whole, Unknown, Unknown]), "nobody copies to so many");
    }

    #[test]
    fn who_is_struck_off_gets_a_session_that_nobody_has_begun() {
        let before = storages(&[Content::Whole, Content::Whole]);
        let lost = |other: &Other| (other.place == Place::At(2)).then_some(Content::Unknown);
        let after = before.clone().strike_off(lost);
        assert_eq!(after.others[0], before.others[0]);
        assert_eq!((after.others[1].content, after.others[1].session), (Content::Unknown, 3));
        assert!(after.has_another() && !after.strike_off(|_| Some(Content::Behind)).has_another());
    }
}
