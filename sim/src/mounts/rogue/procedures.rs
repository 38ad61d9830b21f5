//! Every procedure, and how its request is made up. A procedure that an engine serves and this table lacks fails each seed.

use daos_dsm::{
    access::Identity,
    rpc::{
        cells::{HoldersAsked, Weaknesses},
        clients::{ClientDescription, ClientEvict, ClientUnblock, ClientsRequest, ContainersRequest},
        clocks::SetTime,
        contacts::{SeatRequest, SetReplicas},
        container,
        control::*,
        credits::CreditRequest,
        engine::{self, Asked, Join, Present, Relayed, Successor, Told},
        handles::{OpenMode, OpenTerms},
        history::{CopySet, DifferencesRequest, IdentityRequest, NamesRequest, Settle},
        hosting::VpoolName,
        management,
        marks::AcceptLoss,
        members::{
            EventsRequest, MembersExclude, MembersRebuild, MembersReplace, MembersRequest, MembersStop,
        },
        module,
        node::NodeCall,
        node_keys::{NodeAdd, NodeRevoke},
        object_procedure as object, pool,
        properties::PropertiesRequest,
        quotas::{BudgetQuery, BudgetSet, QuotaList, QuotaSet, QuotaSubject},
        redundancy::{PoolPropertiesRequest, RedundantPoolCreate},
        s3::S3Request,
        sizes::{CacheQuery, PoolResize},
        space::SpaceRequest,
        target::Order,
        top::{Report, TopRequest},
        users::{UserAdd, UserList, UserRevoke},
        vpools::VpoolQuery,
    },
};
use daos_dsp::lease_wire;
use daos_xstream::rpc::Status;
use serde::{Serialize, de::DeserializeOwned};
use uuid::Uuid;

use super::{
    Answers,
    inventor::invent,
    objects::{self, Draft},
};

/// What the header of a request names, as a rule.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Through {
    Nothing,
    NewHandle,
    Pool,
    Container,
    Timed,
    Transactional,
}

pub(super) struct Procedure {
    pub(super) name: &'static str,
    pub(super) module: u8,
    pub(super) number: u8,
    pub(super) through: Through,
    /// The furthest that the rogue may get. Some of its requests must get this answer.
    pub(super) best: Status,
    pub(super) body: fn(&mut Draft<'_>) -> Vec<u8>,
}

impl Procedure {
    /// Whether a request has got as far as the rogue may get.
    pub(super) fn is_reached_in(&self, answers: &Answers) -> bool {
        answers.get(self.name).is_some_and(|answers| answers.contains_key(self.best.text()))
    }
}

/// Modules that refuse a client before they look at the procedure. So the rogue needs no entry for each of theirs.
pub(super) const OF_ENGINES: [u8; 4] = [module::REPLICA, module::ENGINE, module::COPY, module::CELL];

pub(super) fn any<T: Serialize + DeserializeOwned>(draft: &mut Draft<'_>) -> Vec<u8> {
    encode(&invent::<T>(draft.memory))
}

macro_rules! procedures {
    ($($module:ident, $through:ident, $best:ident { $($number:path => $body:expr,)* })*) => {
        &[$($(Procedure {
            name: stringify!($number),
            module: module::$module,
            number: $number,
            through: Through::$through,
            best: Status::$best,
            body: $body,
        },)*)*]
    };
}

pub(super) const PROCEDURES: &[Procedure] = procedures! {
    MANAGEMENT, Nothing, OK {
        management::POOL_LIST => any::<PoolListRequest>,
        management::POOL_TIERS => any::<PoolLookup>,
        management::BUDGET_QUERY => any::<BudgetQuery>,
        management::CLIENTS => any::<ClientsRequest>,
        management::CONTACTS => any::<()>,
        management::CHECK_FEATURE_LEVEL => any::<u32>,
    }
    MANAGEMENT, Nothing, NOT_PERMITTED {
        management::POOL_CREATE => any::<PoolCreate>,
        management::POOL_CREATE_REDUNDANT => any::<RedundantPoolCreate>,
        management::POOL_DESTROY => any::<PoolDestroy>,
        management::POOL_LOOKUP => any::<PoolLookup>,
        management::POOL_QUERY => any::<PoolLookup>,
        management::POOL_EXTEND => any::<PoolExtend>,
        management::POOL_RESIZE => any::<PoolResize>,
        management::POOL_PROPERTIES => any::<PoolPropertiesRequest>,
        management::POOL_VPOOLS => any::<VpoolQuery>,
        management::POOL_FAULT_DOMAINS => any::<VpoolQuery>,
        management::POOL_ACCEPT_LOSS => any::<AcceptLoss>,
        management::POOL_REVERT => any::<AcceptLoss>,
        management::STORAGE_QUERY => any::<ManagementQuery>,
        management::CACHE_QUERY => any::<CacheQuery>,
        management::TOP => any::<ManagementQuery>,
        management::TOP_BY => any::<TopRequest>,
        management::CLIENT_EVICT => any::<ClientEvict>,
        management::CLIENT_BLOCKS => any::<EventsRequest>,
        management::CLIENT_UNBLOCK => any::<ClientUnblock>,
        management::CONTAINERS => any::<ContainersRequest>,
        management::MEMBERS => any::<MembersRequest>,
        management::MEMBERS_EXCLUDE => any::<MembersExclude>,
        management::MEMBERS_REPLACE => any::<MembersReplace>,
        management::MEMBERS_REPLACE_FORCED => any::<MembersReplace>,
        management::PREPARE_STOP => any::<daos_dsm::rpc::members::PrepareStop>,
        management::MEMBERS_REMOVE => any::<MembersReplace>,
        management::MACHINES => any::<EventsRequest>,
        management::MEMBERS_REMOVED => any::<EventsRequest>,
        management::MEMBERS_REBUILD => any::<MembersRebuild>,
        management::MEMBERS_STOP => any::<MembersStop>,
        management::EVENTS => any::<EventsRequest>,
        management::NOTICES => any::<EventsRequest>,
        management::FINDINGS => any::<EventsRequest>,
        management::USER_ADD => any::<UserAdd>,
        management::USER_LIST => any::<UserList>,
        management::USER_REVOKE => any::<UserRevoke>,
        management::NODE_ADD => any::<NodeAdd>,
        management::NODE_LIST => any::<EventsRequest>,
        management::NODE_REVOKE => any::<NodeRevoke>,
        management::S3 => any::<(Identity, S3Request)>,
        management::CONTAINER_SET_OWNER => any::<ContainerSetOwner>,
        management::ALL_PROPERTIES => any::<PropertiesRequest>,
        management::NODE => any::<NodeCall>,
        management::RESHAPE => any::<NodeCall>,
        management::SET_REPLICAS => any::<SetReplicas>,
        management::SET_TIME => any::<SetTime>,
        management::QUOTA_SET => any::<QuotaSet>,
        management::QUOTA_LIST => any::<QuotaList>,
        management::BUDGET_SET => any::<BudgetSet>,
        management::S3_USERS => any::<EventsRequest>,
    }
    POOL, NewHandle, OK {
        pool::CONNECT => any::<PoolConnect>,
        pool::CONNECT_DESCRIBED => any::<(PoolConnect, ClientDescription)>,
    }
    POOL, Pool, OK {
        pool::DISCONNECT => any::<()>,
        pool::DESCRIBE => any::<ClientDescription>,
        pool::QUERY => any::<PoolQuery>,
        pool::QUERY_SPACE => any::<PoolQuery>,
        pool::SPACE => any::<SpaceRequest>,
        pool::LIST_CONTAINERS => any::<ContainerListRequest>,
        pool::ATTRIBUTES_GET => any::<AttributesGet>,
        pool::QUOTAS => any::<Option<QuotaSubject>>,
    }
    POOL, Pool, NOT_PERMITTED {
        pool::EVICT => any::<PoolEvict>,
        pool::ATTRIBUTES_SET => any::<AttributesSet>,
        pool::GET_ACL => any::<()>,
        pool::SET_ACL => any::<SetAcl>,
        pool::SWAP_ACL => any::<SwapAcl>,
    }
    CONTAINER, Pool, OK {
        container::CREATE_LEVELLED => any::<ContainerCreate>,
        container::CREATE_COPY => any::<ContainerCreate>,
        container::DESTROY => any::<ContainerDestroy>,
        container::LOOKUP => any::<ContainerLookup>,
    }
    CONTAINER, NewHandle, OK {
        container::OPEN => any::<(ContainerOpen, OpenTerms)>,
        container::OPEN_LEVELLED => any::<ContainerOpen>,
        container::OPEN_CLAIMED => any::<(ContainerOpen, bool)>,
        container::OPEN_WITH_MODE => any::<(ContainerOpen, OpenMode)>,
    }
    CONTAINER, Container, OK {
        container::CLOSE => any::<()>,
        container::CLOSE_OTHERS => any::<()>,
        container::HANDLES_CLOSED => any::<HandlesClosed>,
        container::HOLDERS => any::<Vec<Uuid>>,
        container::QUERY => any::<ContainerQuery>,
        container::INFO => any::<()>,
        container::ORIGIN => any::<()>,
        container::RECOUNT => any::<()>,
        container::REACH => any::<()>,
        container::QUOTAS => any::<()>,
        container::EPOCH_QUERY => any::<()>,
        container::EPOCH_WAIT => any::<EpochRequest>,
        container::SETTLE => any::<Settle>,
        container::CLOCK_LOG => any::<()>,
        container::SNAPSHOT_CREATE => any::<SnapshotCreate>,
        container::SNAPSHOT_LIST => any::<SnapshotListRequest>,
        container::SNAPSHOT_DESTROY => any::<EpochRequest>,
        container::SNAPSHOT_IDENTITY => any::<IdentityRequest>,
        container::ATTRIBUTES_SET => any::<AttributesSet>,
        container::ATTRIBUTES_GET => any::<AttributesGet>,
        container::PROPERTIES_SET => any::<PropertiesSet>,
        container::GET_ACL => any::<()>,
        container::ACL_TO_EDIT => any::<()>,
        container::SET_ACL => any::<SetAcl>,
        container::SWAP_ACL => any::<SwapAcl>,
        container::SET_OWNER => any::<SetOwner>,
        container::LEVEL_MAKE => |draft| vec![draft.memory.pick(&[0, 0, 1, 2, u8::MAX])],
        container::COPY_GET_WHOLE => any::<()>,
        container::COPY_SET => any::<CopySet>,
        container::FORGET_NOTES => any::<()>,
        container::EXPORT => any::<Option<bool>>,
    }
    CONTAINER, Transactional, OK {
        container::EPOCH_HOLD => any::<EpochRequest>,
        container::EPOCH_SLIP => any::<EpochRequest>,
        container::EPOCH_FLUSH => any::<EpochRequest>,
        container::EPOCH_DISCARD => any::<EpochDiscard>,
        container::EPOCH_COMMIT => any::<EpochCommit>,
    }
    CONTAINER, Timed, OK {
        container::CREDIT => any::<CreditRequest>,
    }
    OBJECT, Container, OK {
        object::UPDATE => objects::update,
        object::FETCH => objects::fetch,
        object::PUNCH => objects::punch,
        object::ENUMERATE => objects::enumerate,
        object::QUERY => objects::query,
        object::STAGE => objects::staged,
        object::UPDATE_STAGED => objects::staged,
        object::UPDATE_IF_STAGED => objects::staged,
        object::AWAIT_SEALED => objects::ticket,
        object::CHANGED_NAMES => any::<NamesRequest>,
        object::DIFFERENCES => any::<DifferencesRequest>,
        object::LIST_PIECE => objects::piece,
        object::LIST_PIECE_BULK => objects::piece_by_bulk,
        object::FETCH_KEYS => objects::keys,
        object::REPORT => any::<Report>,
        object::LONG_READ => objects::long_read,
    }
    OBJECT, Timed, OK {
        object::TRANSACT => objects::transact,
        object::BEGIN_USE => objects::uses,
        object::END_USE => objects::uses,
        object::OPEN => objects::open,
        object::GATE => any::<lease_wire::Request>,
        object::WATCH => objects::watch,
        object::CHECK_WATCHES => objects::stamps,
    }
    ENGINE, Nothing, ACCESS_DENIED {
        engine::procedure::ORDER => any::<Told>,
        engine::procedure::RELAY => any::<Vec<Relayed>>,
        engine::procedure::GATHER => any::<daos_dsm::rpc::gather::Gather>,
        engine::procedure::QUESTION => any::<Asked>,
        engine::procedure::PEER => any::<Order>,
        engine::procedure::HOSTED_PEER => any::<(VpoolName, Order)>,
        engine::procedure::JOIN => any::<Present>,
        engine::procedure::LEAVE => any::<(u32, Uuid)>,
        engine::procedure::ENROL => any::<Join>,
        engine::procedure::SEAT => any::<SeatRequest>,
        engine::procedure::SUCCEED => any::<Successor>,
        engine::procedure::HOLDERS => any::<HoldersAsked>,
        engine::procedure::WEAKNESSES => any::<Weaknesses>,
    }
};
