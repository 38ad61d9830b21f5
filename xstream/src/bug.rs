//! Bugs that the simulator plants, to see whether its checks notice them.

/// A bug that the simulator can plant. The crate that has the faulty code declares it, so a new one rebuilds no lower crate.
///
/// ```
/// use daos_xstream::{Defect, Env};
///
/// /// A reply leaves before its record is durable.
/// pub const EARLY_REPLY: Defect = Defect::Named("early-reply");
///
/// fn waits_for_media(env: &impl Env) -> bool {
///     !env.has_defect(EARLY_REPLY)
/// }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// One that is declared where it is planted. No other has its name.
    Named(&'static str),
    /// One of the released list.
    Listed(Bug),
}

impl From<Bug> for Defect {
    fn from(bug: Bug) -> Self {
        Self::Listed(bug)
    }
}

/// A bug that the simulator plants to see whether its checks notice it.
///
/// The list is closed, and `ci/layering.sh` holds that. A new bug is a [`Defect::Named`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Bug {
    /// A flush is acknowledged before the log is durable.
    EarlyFlush,
    /// What a handle had not committed stays when it is closed or evicted.
    SkippedDiscard,
    /// A read at an epoch sees what was written at later ones.
    ReadBeyondEpoch,
    /// History is aggregated away that somebody may still read.
    AggregatedInUse,
    /// A read of a timed container is answered before the change that it shows is on media.
    UnsettledRead,
    /// A change that was made before is made again when its client repeats it.
    ForgottenCall,
    /// A transaction that was decided when the engine crashed is not finished.
    ForgottenDecision,
    /// A file that somebody has open is removed with all it holds.
    ForgottenUser,
    /// A container is opened for writing while somebody may still believe what he has read of it.
    ForgottenRight,
    /// An engine serves although its lease has ended.
    ForgottenLease,
    /// Two engines serve that do not reach each other.
    ForgottenPair,
    /// An engine whose disk stands still says that it is there.
    ForgottenDisk,
    /// A replica of the metadata writes its vote once only.
    ForgottenVote,
    /// A change of the metadata that was made before is made again when its client repeats it.
    ForgottenRequest,
    /// Nobody looks whether a container's label is still free when the container is made.
    ForgottenLabel,
    /// Nobody remembers that an engine which is away has to give up what a closed handle had not committed.
    ForgottenAbsence,
    /// Questions about metadata are answered by who may lead no more.
    ForgottenLeader,
    /// A new leader of the services does not ask what time it is for the others.
    ForgottenTime,
    /// An engine has restarted, and the epochs that clients hold there can be committed all the same.
    ForgottenRestart,
    /// A new leader of the services does not ask the targets who uses a handle.
    ForgottenReader,
    /// A write ends before the copy has it.
    ForgottenCopy,
    /// An engine goes on without a copy, and its system does not hear that the copy is not whole.
    ForgottenStrike,
    /// A copy is called whole, whatever it has missed.
    ForgottenDifference,
    /// A storage changes before the holder of its copy knows that they may differ there.
    ForgottenDoubt,
    /// Nobody looks whether copies have decayed.
    ForgottenDecay,
    /// What an engine brings to its copy waits for room behind the requests of clients.
    /// Also, a user may take all room: the connections of a user are not added up, nor are open files.
    ForgottenRoom,
    /// A copy is made as fast as it can be, whatever applications do.
    ForgottenApplications,
    /// The copies on an engine that is drained go before others are whole.
    ForgottenRelief,
    /// A target that is out of service loses its place in layouts.
    ForgottenPlace,
    /// A new leader of the services does not know which storage of an engine has served last.
    ForgottenTurn,
    /// A target of a timed container takes the epoch that a writer sends.
    ChosenEpoch,
    /// A target holds a key while it fetches the data for it.
    EarlyHold,
    /// Targets do not hear that a handle is closed.
    SkippedRevocation,
    /// A target that has restarted does not hear that a container has a limit.
    ForgottenLimit,
    /// A copy is made on an engine that has no room for it, although another one has.
    ForgottenReserve,
    /// An engine that returns serves before its copy is equal, although that had everything.
    ForgottenHeir,
    /// A write is acknowledged before its cells are on media.
    ForgottenCells,
    /// Cells are given up although a reader, or a crash, may still need them.
    HastyRelease,
    /// Cells that were lost with a disk count as there.
    ForgottenColumn,
    /// A damaged cell is read around, and stays damaged.
    ForgottenMending,
    /// A shard of a key-value store takes changes of keys that it has given away.
    ForgottenSplit,
    /// A dynamic array uses more shards than the object index table says.
    ForgottenWidth,
    /// A copy that stays whole through a takeover is not made equal before the storage changes.
    ForgottenLevelling,
    /// Blocks that have decayed are copied over good ones.
    SpreadDecay,
    /// A client that connects gets a pool map which is only proposed.
    ProposedMap,
    /// A snapshot of a past epoch does not wait for an aggregation that is permitted already.
    HastySnapshot,
    /// A pool is removed from an engine that has not been told to close it.
    HastyRemoval,
    /// A client keeps the way to a target that has moved while it connected.
    OldWay,
    /// An engine that runs is awaited for ever, although its storage cannot be filled.
    /// Also, a request waits for a held key after its caller has given up.
    EndlessWait,
    /// A new leader does not know the racks of engines that are away.
    ForgottenRack,
    /// A rack has come later. Copies do not move there, and the regions of before get no new columns.
    NewRack,
    /// Cells that have left an engine stay away when it is back.
    ForgottenHome,
    /// Data that was loaded is not compared with its checksum.
    SkippedChecksum,
    /// A repeated request that the service has forgotten is taken for a new one.
    ForgottenAge,
    /// A client does nothing to keep a change that it has given up from landing later.
    ForgottenOrder,
    /// Bulk data that has travelled between engines is not compared with its checksum.
    UncheckedTransfer,
    /// The cells of a file are written at once.
    UnorderedCells,
    /// Small extents are replaced by their copy on the block tier, although they have changed since it was written.
    HastyGathering,
    /// A restart loses the census of a large container.
    ForgottenCensus,
    /// A restart loses the position of the scrubber, and the time of its last pass.
    ForgottenScrub,
    /// Pages of a heap that have decayed are copied over good ones.
    SpreadPage,
    /// A page is evicted while a checkpoint is still writing it.
    EarlyEviction,
    /// Dirty pages start no checkpoint and slow no writer down.
    UnlimitedDirtyPages,
    /// A decayed page is written again from memory, although it is not resident.
    BlankRenewal,
    /// A damaged page keeps its heap from opening.
    FatalPage,
    /// Vpools of one engine share a transaction without promises, and yet one of them closes alone.
    UnpromisedSibling,
    /// A target that does not have a vpool answers for it that a transaction has ended.
    FormerCoordinator,
    /// A target that does not have a vpool answers for it that a part was applied.
    FormerParticipant,
    /// A target that does not have a vpool answers for it that an order of the services was carried out.
    AbsentVpool,
    /// The files of a vpool name only its pool.
    UnnamedVpool,
    /// An engine is stopped although another one was just told to stop, and the two share a vpool.
    ForgottenStop,
    /// An xstream opens a vpool again in a term that has ended there.
    ReopenedTerm,
    /// A primary outlives the incarnation of its engine, and serves again with the next lease.
    LingeringPrimary,
    /// A primary that hands a vpool over does not flush it, and says that it has.
    UnflushedMove,
    /// A primary is told to go on without a secondary, and the table still has that one in sync.
    UnrecordedDrop,
    /// Each move of a vpool interrupts the transactional handles of its pool.
    InterruptingMove,
    /// The leader trusts counts of cells that miss a vpool.
    UncountedVpool,
    /// A leader whose proposal is refused during a hand-over begins another session in the same term.
    RenewedSession,
    /// A client places all objects in the pool's usual vpools, whatever redundancy they ask for.
    ForgottenLevel,
    /// The system switches the next feature level on as soon as its leader has it.
    EarlyFeatures,
    /// Each primary that an xstream hosts has a page cache of its own.
    UnsharedCache,
    /// A new leader tells a primary of a resync once, also if it does not know yet where the secondary is.
    UnaddressedResync,
    /// A primary that opens takes damaged pages only from replicas that are in sync.
    UnaskedReplica,
    /// A resync copies the frames of the primary's log, and the replica has to rely on them.
    SpreadLog,
    /// The vpools of an xstream share one table of promises.
    SharedPromises,
    /// A vpool closes without storing its young uses.
    UnstoredUse,
    /// An order to remove a replica is carried out although a later term or session has that replica.
    LateRemoval,
    /// A replica that lacks writes counts as complete while its vpool has no primary.
    StaleHeir,
    /// A vpool whose writes wait for a drive goes on taking room for transfers.
    UnboundedBacklog,
    /// An engine does not tell its system that it has lost a drive.
    UnreportedDrive,
    /// A secondary whose files lie on a lost drive keeps its stamp.
    UncheckedReplica,
    /// A primary does not ask for its columns on an engine that has lost a drive.
    UncheckedColumn,
    /// A file gets a cluster before the zeros in it are durable.
    StaleCluster,
    /// A cluster is used again while a write of its last file may still land.
    EarlyReuse,
    /// A write to a new cluster is acknowledged before the file table is durable.
    UnrecordedCluster,
    /// A change passes a read lease of another mount without a recall.
    UnrecalledLease,
    /// A write lease is broken while the handle of its holder stays open.
    UnrevokedLease,
    /// A vpool does not store who holds leases, so its next primary knows of none.
    UnstoredSession,
    /// `fsync` returns while the mount still has gathered data.
    UnflushedSync,
    /// A rename does not wait for the gathered data of its file.
    EarlyRename,
    /// An optimistic transaction commits although what it has read has changed.
    UncheckedCommit,
    /// A read of an optimistic transaction does not check that the earlier ones still hold.
    UncheckedRead,
    /// Aggregation takes changes from the index without noting them in the journal.
    UnnotedChange,
    /// A rollback lets targets go on freeing the data of removed files.
    UnstoppedFreeing,
    /// Readers of a copy see a stream while it is being received.
    UnpinnedCopy,
    /// What a cut stream has left in a copy stays there.
    DirtyCopy,
}
