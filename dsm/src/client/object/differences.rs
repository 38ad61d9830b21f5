//! What has changed on one target between two epochs.

use std::collections::VecDeque;

use daos_types::{Among, Difference, Epoch, NamesAnchor, Reach, Start};
use daos_xstream::Env;

use super::{ObjectAddress, ObjectIo};
use crate::{
    client::DsmError,
    rpc::{
        Malformed,
        control::{decode, encode},
        history::{DifferencesPage, DifferencesRequest, NamesPage, NamesRequest, Resume},
        object_procedure as procedure,
    },
};

/// What a request takes beside its parts.
const REQUEST_BYTES: usize = 32;

impl<E: Env> ObjectIo<E> {
    /// The next objects and keys that may differ between two epochs on the target of `at`.
    pub async fn changed_names(
        &self,
        at: ObjectAddress,
        epochs: [Epoch; 2],
        anchor: NamesAnchor,
    ) -> Result<NamesPage, DsmError> {
        let request = encode(&NamesRequest { epochs, anchor });
        let encode = |body: &mut Vec<u8>, _| body.extend_from_slice(&request);
        Ok(decode(self.exchange(&at, procedure::CHANGED_NAMES, None, &encode).await.1?.body())?)
    }

    /// The next records that differ between two epochs on the target of `at`. What is done is taken from `parts`. Values that are
    /// longer than `value_bytes_max` are only named.
    pub async fn differences(
        &self,
        at: ObjectAddress,
        (epochs, among, value_bytes_max): ([Epoch; 2], Among, u32),
        parts: &mut VecDeque<(Start, Reach)>,
    ) -> Result<Vec<Difference>, DsmError> {
        let mut bytes = REQUEST_BYTES;
        let fits = |(index, (start, _)): &(usize, &(Start, Reach))| {
            bytes += start.bytes_max();
            *index == 0 || self.fits_message(bytes)
        };
        let asked: Vec<_> = parts.iter().enumerate().take_while(fits).map(|(_, part)| part.clone()).collect();
        let count = asked.len();
        let request = encode(&DifferencesRequest { epochs, among, value_bytes_max, parts: asked });
        let encode = |body: &mut Vec<u8>, _| body.extend_from_slice(&request);
        let page: DifferencesPage = match self.exchange(&at, procedure::DIFFERENCES, None, &encode).await.1 {
            Ok(reply) => decode(reply.body())?,
            Err(error) => {
                decode(&Box::pin(self.list_in_pieces(at, procedure::DIFFERENCES, &encode, error)).await?)?
            }
        };
        let resumed = match page.resume {
            Resume::Unchanged => None,
            Resume::BehindLast => page.differences.last().map(Difference::end),
            Resume::At(start) => Some(start),
        };
        let touched = page.done as usize + usize::from(resumed.is_some());
        if !(1..=count).contains(&touched) {
            return Err(Malformed("a page of differences that gets no further").into());
        }
        parts.drain(..page.done as usize);
        if let Some(start) = resumed {
            parts[0].0 = start;
        }
        Ok(page.differences)
    }
}
