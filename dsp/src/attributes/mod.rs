//! What programs set on an entry: access lists, extended attributes, and changes of several attributes at once.

#[doc(hidden)]
pub mod acl;
pub(crate) mod changes;
pub(crate) mod flags;
pub(crate) mod xattrs;
