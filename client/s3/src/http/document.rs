//! Refuses XML of which `s3s` would drop a part that has a meaning. A lifecycle rule without its prefix deletes a whole bucket.
//!
//! Comments and processing instructions mean nothing. `s3s` refuses unknown entities, and unknown elements below the root's children.

use hyper::http::request::Parts;
use quick_xml::{
    Reader,
    events::{BytesStart, Event},
};

use super::header;
use crate::{
    checksums::{Checksum, Verifier},
    errors::{Error, Result, error},
};

/// Elements that may be empty, and hold no text.
const CONTAINERS: [&str; 3] = ["Filter", "And", "TagSet"];
/// `s3s` reads these up to their first byte that is no digit, so `1,000` would be 1.
const NUMBERS: [&str; 9] = [
    "Days",
    "DaysAfterInitiation",
    "MaxAgeSeconds",
    "NewerNoncurrentVersions",
    "NoncurrentDays",
    "ObjectSizeGreaterThan",
    "ObjectSizeLessThan",
    "PartNumber",
    "Size",
];
/// No document of S3 is nested deeper.
const DEPTH_MAX: usize = 16;

/// An element whose end is still to come.
struct Open {
    name: String,
    text: String,
    is_container: bool,
}

fn malformed(error: impl std::fmt::Display) -> Error {
    error!(MalformedXML, "{}", error.to_string().escape_debug())
}

impl Open {
    fn new(start: &BytesStart<'_>) -> Result<Self> {
        let name: String = start.name().as_ref().escape_default().take(64).collect();
        for attribute in start.attributes().with_checks(false) {
            let key = attribute.map_err(malformed)?.key;
            if key.as_ref() != "xmlns" && key.prefix().is_none() {
                return Err(error!(MalformedXML, "{name} takes no attributes; write them as elements"));
            }
        }
        Ok(Self { is_container: CONTAINERS.contains(&name.as_str()), name, text: String::new() })
    }

    fn close(self) -> Result {
        let (name, text) = (self.name.as_str(), self.text.trim_ascii());
        if self.is_container && !text.is_empty() {
            return Err(error!(MalformedXML, "{name} takes elements, and no text"));
        }
        if NUMBERS.contains(&name) && text.parse::<i64>().is_err() {
            return Err(error!(MalformedXML, "{name} must be a whole number, in digits alone"));
        }
        Ok(())
    }
}

/// Verifies the sums that a request states for its document, in its head or in a trailer.
pub fn verifier(head: &Parts, trailing: Option<Checksum>) -> Result<Verifier> {
    // The checksum in the head of a completion is that of the object.
    let is_completion = head.uri.query().is_some_and(|query| query.contains("uploadId="));
    let stated = Checksum::in_headers(&head.headers)?.filter(|_| !is_completion);
    Verifier::new(header(&head.headers, "content-md5"), trailing.or(stated), None)
}

pub fn check(xml: &[u8]) -> Result {
    let mut reader = Reader::from_reader(xml);
    reader.config_mut().expand_empty_elements = true;
    let mut way = vec![Open { name: "a document".to_owned(), text: String::new(), is_container: true }];
    while let Some(open) = way.last_mut() {
        match reader.read_event().map_err(malformed)? {
            Event::Start(start) | Event::Empty(start) => {
                open.is_container = true;
                if way.len() > DEPTH_MAX {
                    return Err(error!(MalformedXML, "elements may be nested {DEPTH_MAX} deep"));
                }
                way.push(Open::new(&start)?);
            }
            Event::End(_) | Event::Eof => way.pop().map_or(Ok(()), Open::close)?,
            Event::Text(text) => open.text.push_str(&text),
            Event::GeneralRef(_) => open.text.push('&'),
            Event::CData(_) => {
                return Err(error!(
                    MalformedXML,
                    "CDATA is not offered; write its text with entities instead"
                ));
            }
            Event::DocType(_) => return Err(error!(MalformedXML, "a document may have no DOCTYPE")),
            Event::Comment(_) | Event::Decl(_) | Event::PI(_) => {}
        }
    }
    Ok(())
}
