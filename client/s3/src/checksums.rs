//! The checksums that clients send with data, and ask for.

use base64::{Engine, prelude::BASE64_STANDARD};
use crc_fast::CrcAlgorithm;
use hyper::HeaderMap;
use s3s::{
    TrailingHeaders,
    checksum::ChecksumHasher,
    crypto::{Checksum as _, Md5},
};
use serde::{Deserialize, Serialize};

use crate::{
    errors::{Result, error},
    http::header,
};

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Algorithm {
    Crc32,
    Crc32c,
    Crc64Nvme,
    Sha1,
    Sha256,
}

/// In the order of [`Algorithm`], with names and headers.
pub const ALGORITHMS: [(Algorithm, &str, &str); 5] = [
    (Algorithm::Crc32, "CRC32", "x-amz-checksum-crc32"),
    (Algorithm::Crc32c, "CRC32C", "x-amz-checksum-crc32c"),
    (Algorithm::Crc64Nvme, "CRC64NVME", "x-amz-checksum-crc64nvme"),
    (Algorithm::Sha1, "SHA1", "x-amz-checksum-sha1"),
    (Algorithm::Sha256, "SHA256", "x-amz-checksum-sha256"),
];

/// A value in Base64. That of the checksums of N parts ends with `-N`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checksum(pub Algorithm, pub String);

/// The five fields that many types of `s3s` have, in the order of [`Algorithm`].
macro_rules! fields {
    ($of:expr) => {
        [
            &mut $of.checksum_crc32,
            &mut $of.checksum_crc32c,
            &mut $of.checksum_crc64nvme,
            &mut $of.checksum_sha1,
            &mut $of.checksum_sha256,
        ]
    };
}

/// Returns an error if such a value states a checksum of another algorithm. The guard refuses those in headers.
macro_rules! refuse_other_checksums {
    ($of:expr) => {
        if [
            &$of.checksum_md5,
            &$of.checksum_sha512,
            &$of.checksum_xxhash3,
            &$of.checksum_xxhash64,
            &$of.checksum_xxhash128,
        ]
        .iter()
        .any(|sum| sum.is_some())
        {
            return Err($crate::errors::error!(
                NotImplemented,
                "the checksums are CRC32, CRC32C, CRC64NVME, SHA1 and SHA256"
            ));
        }
    };
}
pub(crate) use refuse_other_checksums;

/// A value of such a type, with an optional checksum in its field.
macro_rules! with_checksum {
    ($checksum:expr, $value:expr) => {{
        let mut value = $value;
        if let Some($crate::checksums::Checksum(algorithm, text)) = $checksum {
            *$crate::checksums::fields!(value)[algorithm as usize] = Some(text);
        }
        value
    }};
}
pub(crate) use fields;
pub(crate) use with_checksum;

impl Algorithm {
    pub fn name(self) -> &'static str {
        ALGORITHMS[self as usize].1
    }

    /// By its name, or that of its header.
    pub fn parse(text: &str) -> Result<Self> {
        let found = ALGORITHMS
            .iter()
            .find(|(_, name, header)| [name, header].iter().any(|known| known.eq_ignore_ascii_case(text)));
        found
            .map(|found| found.0)
            .ok_or_else(|| error!(NotImplemented, "{text:?}: use CRC32, CRC32C, CRC64NVME, SHA1 or SHA256"))
    }

    /// The CRC that it is, and its bytes.
    pub fn crc(self) -> Option<(CrcAlgorithm, usize)> {
        match self {
            Self::Crc32 => Some((CrcAlgorithm::Crc32IsoHdlc, 4)),
            Self::Crc32c => Some((CrcAlgorithm::Crc32Iscsi, 4)),
            Self::Crc64Nvme => Some((CrcAlgorithm::Crc64Nvme, 8)),
            Self::Sha1 | Self::Sha256 => None,
        }
    }

    fn hasher(self) -> ChecksumHasher {
        ChecksumHasher {
            crc32: (self == Self::Crc32).then(Default::default),
            crc32c: (self == Self::Crc32c).then(Default::default),
            crc64nvme: (self == Self::Crc64Nvme).then(Default::default),
            sha1: (self == Self::Sha1).then(Default::default),
            sha256: (self == Self::Sha256).then(Default::default),
            ..Default::default()
        }
    }
}

impl Checksum {
    /// The one that is in these [`fields`].
    pub fn take(fields: [&mut Option<String>; 5]) -> Result<Option<Self>> {
        let mut given =
            ALGORITHMS.iter().zip(fields).filter_map(|(known, field)| Some(Self(known.0, field.take()?)));
        match (given.next(), given.next()) {
            (first, None) => Ok(first),
            _ => Err(error!(InvalidRequest, "a request may have only one x-amz-checksum header")),
        }
    }

    pub fn in_headers(headers: &HeaderMap) -> Result<Option<Self>> {
        Self::take(ALGORITHMS.map(|known| header(headers, known.2).map(str::to_owned)).each_mut())
    }

    fn of(hasher: ChecksumHasher) -> Option<Self> {
        let mut sums = hasher.finalize();
        Self::take(fields!(sums)).ok()?
    }

    pub fn kind(&self) -> s3s::dto::ChecksumType {
        kind(!self.1.contains('-'))
    }

    /// The checksum of an object from those of its parts, each with its size. `None` unless all parts have one of this algorithm.
    pub fn join<'a>(
        algorithm: Algorithm,
        is_full: bool,
        parts: impl Iterator<Item = (Option<&'a Self>, u64)>,
    ) -> Option<Self> {
        let decode = |(sum, size): (Option<&Self>, u64)| {
            Some((BASE64_STANDARD.decode(&sum.filter(|sum| sum.0 == algorithm)?.1).ok()?, size))
        };
        let parts: Vec<(Vec<u8>, u64)> = parts.map(decode).collect::<Option<_>>()?;
        if !is_full {
            let mut hasher = algorithm.hasher();
            parts.iter().for_each(|(sum, _)| hasher.update(sum));
            return Some(Self(algorithm, format!("{}-{}", Self::of(hasher)?.1, parts.len())));
        }
        let (crc, bytes) = algorithm.crc()?;
        let number = |sum: &[u8]| sum.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
        let whole = parts
            .iter()
            .fold(0, |before, (sum, size)| crc_fast::checksum_combine(crc, before, number(sum), *size));
        Some(Self(algorithm, BASE64_STANDARD.encode(&whole.to_be_bytes()[8 - bytes..])))
    }
}

pub fn kind(is_full: bool) -> s3s::dto::ChecksumType {
    s3s::dto::ChecksumType::from_static(if is_full { "FULL_OBJECT" } else { "COMPOSITE" })
}

pub fn hex(bytes: &[u8]) -> String {
    hex_simd::encode_to_string(bytes, hex_simd::AsciiCase::Lower)
}

/// Computes the sums of a body, and compares them with what the client has stated.
pub struct Verifier {
    md5: Md5,
    other: Option<Box<ChecksumHasher>>,
    stated_md5: Option<Vec<u8>>,
    stated: Option<Checksum>,
    /// Where the stated checksum will be after the body.
    pub trailers: Option<TrailingHeaders>,
}

impl Verifier {
    pub fn new(md5: Option<&str>, stated: Option<Checksum>, algorithm: Option<Algorithm>) -> Result<Self> {
        let decode = |text| {
            let sum = BASE64_STANDARD.decode(text).ok().filter(|sum| sum.len() == 16);
            sum.ok_or_else(|| error!(InvalidDigest, "Content-MD5 must be 16 bytes in Base64"))
        };
        let other =
            algorithm.or(stated.as_ref().map(|sum| sum.0)).map(|algorithm| Box::new(algorithm.hasher()));
        Ok(Self { md5: Md5::new(), other, stated_md5: md5.map(decode).transpose()?, stated, trailers: None })
    }

    pub fn update(&mut self, bytes: &[u8]) {
        self.md5.update(bytes);
        self.other.iter_mut().for_each(|other| other.update(bytes));
    }

    /// The ETag, and the other checksum.
    pub fn finish(self) -> Result<(String, Option<Checksum>)> {
        let (md5, found) = (self.md5.finalize(), self.other.and_then(|other| Checksum::of(*other)));
        if self.stated_md5.is_some_and(|stated| stated != md5) {
            return Err(error!(BadDigest, "the body does not match its Content-MD5; nothing was stored"));
        }
        let trailing = self.trailers.map(|trailers| {
            let stated = Checksum::in_headers(&trailers.take().unwrap_or_default())?;
            stated
                .ok_or_else(|| error!(IncompleteBody, "the checksum that x-amz-trailer announces is missing"))
        });
        match self
            .stated
            .into_iter()
            .chain(trailing.transpose()?)
            .find(|stated| Some(stated) != found.as_ref())
        {
            Some(stated) => {
                Err(error!(BadDigest, "the body does not match its {}; nothing was stored", stated.0.name()))
            }
            None => Ok((hex(&md5), found)),
        }
    }
}
