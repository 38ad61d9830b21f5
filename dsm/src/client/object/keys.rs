//! The same akeys below many dkeys, with few requests.

use daos_types::Epoch;
use daos_xstream::{Env, boxed};

use super::{ObjectAddress, ObjectIo};
use crate::{
    client::DsmError,
    rpc::{
        Malformed,
        control::{decode, encode},
        keys::{DKEYS_MAX, FRAME_BYTES, KeysRequest, Values},
        object_procedure as procedure,
    },
};

/// What a request takes beside its keys.
const REQUEST_BYTES: usize = 64;

impl<E: Env> ObjectIo<E> {
    /// For each dkey of a shard, the value of each akey. `None`: that dkey has to be [fetched](Self::fetch).
    #[boxed]
    pub async fn fetch_keys(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        dkeys: &[&[u8]],
        akeys: &[&[u8]],
    ) -> Result<Vec<Option<Vec<Option<Vec<u8>>>>>, DsmError> {
        let mut found = Vec::with_capacity(dkeys.len());
        // Only a fetch is held to the snapshot that a copy shows.
        while found.len() < dkeys.len() && !self.container.may_be_copy() {
            let mut bytes = REQUEST_BYTES + akeys.iter().map(|akey| FRAME_BYTES + akey.len()).sum::<usize>();
            let fitting = dkeys[found.len()..].iter().take(DKEYS_MAX).take_while(|dkey| {
                bytes += FRAME_BYTES + dkey.len();
                self.fits_message(bytes)
            });
            let dkeys = Vec::from_iter(fitting.map(|dkey| dkey.to_vec()));
            let (count, akeys) = (dkeys.len(), Vec::from_iter(akeys.iter().map(|akey| akey.to_vec())));
            if count == 0 {
                found.push(None);
                continue;
            }
            let asked = KeysRequest { object: at.object, epoch, akeys, dkeys };
            let request = encode(&asked);
            let encode = |body: &mut Vec<u8>, _| body.extend_from_slice(&request);
            let reply: Vec<Values> =
                decode(self.exchange(&at, procedure::FETCH_KEYS, None, &encode).await.1?.body())?;
            let has_all_akeys = reply.iter().flatten().all(|values| values.len() == asked.akeys.len());
            if !(1..=count).contains(&reply.len()) || !has_all_akeys {
                return Err(Malformed("other records than were asked for").into());
            }
            found.extend(reply.into_iter().map(intact));
        }
        found.resize(dkeys.len(), None);
        Ok(found)
    }
}

/// A damaged value is left to a fetch, which reports it.
fn intact(values: Values) -> Option<Vec<Option<Vec<u8>>>> {
    let is_intact = |(value, checksum): &(Vec<u8>, u32)| daos_crc::crc32c(value) == *checksum;
    let values = values.filter(|values| values.iter().flatten().all(is_intact))?;
    Some(values.into_iter().map(|value| Some(value?.0)).collect())
}
