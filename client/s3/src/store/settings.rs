//! The settings of a bucket: extended attributes of its hidden folder. Each holds the XML document of S3.

use daos::fs::{ExtendedAttributes, Presence};
use s3s::{
    dto::{BucketLifecycleConfiguration, CORSConfiguration, Tagging, VersioningConfiguration},
    xml,
};

use super::{folders::ROOT, key::HIDDEN};
use crate::{
    buckets::Bucket,
    errors::{Result, error},
};

const SETTING_BYTES_MAX: usize = 32 << 10;

pub trait Setting: xml::Serialize + for<'a> xml::Deserialize<'a> {
    const XATTR: &str;
}

impl Setting for VersioningConfiguration {
    const XATTR: &str = "user.s3.versioning";
}

impl Setting for CORSConfiguration {
    const XATTR: &str = "user.s3.cors";
}

impl Setting for BucketLifecycleConfiguration {
    const XATTR: &str = "user.s3.lifecycle";
}

impl Setting for Tagging {
    const XATTR: &str = "user.s3.tagging";
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Versioning {
    Never,
    Enabled,
    Suspended,
}

pub struct Settings {
    pub versioning: Versioning,
    pub cors: Option<CORSConfiguration>,
    pub lifecycle: Option<BucketLifecycleConfiguration>,
    pub tagging: Option<Tagging>,
}

fn parse<S: Setting>(xattrs: &ExtendedAttributes) -> Result<Option<S>> {
    let parsed =
        xattrs.get(S::XATTR.as_bytes()).map(|bytes| S::deserialize(&mut xml::Deserializer::new(bytes)));
    parsed.transpose().map_err(|_| {
        error!(InternalError, "the attribute {} of {HIDDEN} is damaged; remove it on a mount", S::XATTR)
    })
}

impl Settings {
    pub fn read(xattrs: &ExtendedAttributes) -> Result<Self> {
        let versioning = match parse::<VersioningConfiguration>(xattrs)?.and_then(|stored| stored.status) {
            None => Versioning::Never,
            Some(status) if status.as_str() == "Suspended" => Versioning::Suspended,
            Some(_) => Versioning::Enabled,
        };
        Ok(Self { versioning, cors: parse(xattrs)?, lifecycle: parse(xattrs)?, tagging: parse(xattrs)? })
    }
}

impl Bucket {
    /// Changes or removes a setting. Returns when no gateway relies on the old one any more.
    pub async fn configure<S: Setting>(&self, setting: Option<S>) -> Result {
        let mut bytes = Vec::new();
        if let Some(setting) = &setting {
            setting
                .serialize(&mut xml::Serializer::new(&mut bytes))
                .map_err(|error| error!(MalformedXML, "{error}"))?;
            S::deserialize(&mut xml::Deserializer::new(&bytes))
                .map_err(|error| error!(MalformedXML, "{error}"))?;
        }
        if bytes.len() > SETTING_BYTES_MAX {
            return Err(error!(InvalidArgument, "a configuration may have at most 32 KiB"));
        }
        let hidden = self.make_folders([HIDDEN].into_iter(), ROOT).await?.directory;
        match hidden
            .set_extended_attribute((S::XATTR.as_bytes(), setting.map(|_| &bytes[..])), Presence::Any)
            .await
        {
            Err(daos::FsError::NoAttribute(_)) => {}
            set => set?,
        }
        self.gateway.sleep(daos::s3::CACHED_FOR).await;
        Ok(())
    }
}
