//! Containers of a vpool that no client may reach.

use uuid::Uuid;

/// The container with the metadata of a lone engine's pool. Its UUID is not of a version that is ever generated.
pub const METADATA: Uuid = Uuid::from_u128(0xda05_0000_0000_0000_0000_0000_0000_0001);

/// Whether this is a container that no client may reach, by whatever name.
pub fn is_reserved(container: Uuid) -> bool {
    container == METADATA || container == daos_vos::BOOKMARKS
}
