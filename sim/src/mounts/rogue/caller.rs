//! One process of the rogue. It sends requests without the client library, and looks through the answers.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use daos_dsm::{
    access::{Capabilities, Identity},
    levels::Levels,
    pool_map::{PoolMap, Target},
    rpc::{
        container,
        control::{
            AttributesGet, ContainerCreate, ContainerKind, ContainerList, ContainerListRequest,
            ContainerOpen, ContainerOpened, ContainerProperties, EpochRequest, Name, PoolConnect,
            PoolConnected, decode, encode,
        },
        module,
        object::{EnumerateKind, Enumerated, parse_enumerated},
        object_procedure, pool,
        repeat::FLAG_REPEAT,
    },
};
use daos_dsp::lease_wire;
use daos_types::Epoch;
use daos_xstream::{
    Access, Address, Class, Clock, Env, IoBuffer, PeerId, Spawn, is_zero, join_all,
    rpc::{Call, Endpoint, EndpointConfig, Opcode, RpcError, Status},
    sync::oneshot,
    timeout,
};
use daos_xstream_sim::{SimEnv, SimExposed};
use serde::Serialize;
use uuid::Uuid;

use super::{
    Known, POOL, Promise, ROGUE,
    memory::{Memory, Opened},
    objects::{Draft, place_of},
    procedures::{OF_ENGINES, PROCEDURES, Procedure, Through},
};

/// A process gets new handles so often, and then sends so many requests.
const ROUNDS: usize = 4;
const REQUESTS_PER_ROUND: usize = 120;
/// It goes on without the answer after so long.
const PATIENCE: Duration = Duration::from_millis(20);
/// Copies of a request that is sent in a burst. One connection may have 256 requests open.
const BURSTS: [usize; 4] = [2, 8, 100, 300];
/// The flags of a control request that brings room for its answer, without and with a checksum.
const FLAGS_OF_ROOM: [u16; 2] = [2, 10];

pub(super) struct Rogue {
    env: SimEnv,
    endpoint: Endpoint<SimEnv>,
    known: Rc<Known>,
    /// Xstream 0 of each engine.
    engines: Vec<Address>,
    leader: Cell<usize>,
    targets: RefCell<Vec<Target>>,
}

/// A request that is ready to go.
struct Request {
    peer: PeerId,
    call: Call,
    body: Vec<u8>,
    exposed: Vec<SimExposed>,
}

impl Rogue {
    pub(super) fn new(env: SimEnv, known: &Rc<Known>, engines: Vec<Address>) -> Rc<Self> {
        let endpoint =
            Endpoint::new(&env, EndpointConfig { calls_per_peer_max: 1024, ..EndpointConfig::default() });
        Rc::new(Self {
            env,
            endpoint,
            known: known.clone(),
            engines,
            leader: Cell::new(0),
            targets: RefCell::default(),
        })
    }

    fn memory(&self) -> &Memory {
        &self.known.memory
    }

    /// Returns with requests under way, and with handles open.
    pub(super) async fn live(self: &Rc<Self>) {
        let own = [self.memory().new_uuid(), self.memory().new_uuid()];
        for _ in 0..ROUNDS {
            self.equip(own).await;
            for _ in 0..REQUESTS_PER_ROUND {
                self.send_any().await;
            }
        }
    }

    /// Calls each number of each module that the table lacks. None may be served.
    pub(super) async fn probe(&self) {
        let memory = self.memory();
        self.equip([memory.new_uuid(), memory.new_uuid()]).await;
        let handle = memory.handles.take().first().expect("the rogue opens its own container").handle;
        let status = async |module, number| {
            let Some((peer, call, _)) = self.aim(module, number).await else { return Status::TRY_AGAIN };
            let reply = self.endpoint.call(peer, &Call { handle, ..call }, &[]).await;
            reply.map_or_else(|error| error.status(), |_| Status::OK)
        };
        for module in 0..=u8::MAX {
            let (is_listed, right) = match OF_ENGINES.contains(&module) {
                true if self.engines.len() == 1 => (false, Status::NO_SUCH_PROCEDURE),
                true => (true, Status::ACCESS_DENIED),
                false => (PROCEDURES.iter().any(|known| known.module == module), Status::NO_SUCH_PROCEDURE),
            };
            let is_unlisted = |number: &u8| {
                !PROCEDURES.iter().any(|known| (known.module, known.number) == (module, *number))
            };
            // Procedures are numbered from 1, so that one shows a new module.
            let numbers = Vec::from_iter((if is_listed { 0..=u8::MAX } else { 1..=1 }).filter(is_unlisted));
            if !is_listed && let Some((peer, ..)) = self.aim(module, 1).await {
                // An engine ends a connection that keeps asking for unknown modules.
                self.endpoint.disconnect(peer);
            }
            for numbers in numbers.chunks(32) {
                let answers = join_all(numbers.iter().map(|number| status(module, *number))).await;
                if let Some((number, answer)) =
                    numbers.iter().zip(answers).find(|(_, answer)| *answer != right)
                {
                    let story = format!(
                        "procedure {number} of module {module} answers \"{answer}\"; add it to sim/src/mounts/rogue/procedures.rs"
                    );
                    self.known.model.breach(Promise::EveryProcedureIsSent, story);
                }
            }
        }
    }

    /// Where a request goes, and the ordinal of its target.
    async fn aim(&self, module: u8, number: u8) -> Option<(PeerId, Call, usize)> {
        let mut call =
            Call { opcode: Opcode::new(module, number), timeout: Duration::from_secs(3), ..Call::default() };
        let (mut address, mut ordinal) = (self.engines[self.leader.get()].clone(), 0);
        if module == module::OBJECT {
            let targets = self.targets.borrow();
            // The first target gets more, so that requests meet.
            ordinal = if self.memory().one_in(2) { 0 } else { self.memory().below(targets.len()) };
            let target = targets.get(ordinal)?;
            (call.rank, call.target, address) =
                (target.id.rank, target.id.index, target.addresses.first()?.clone());
        }
        Some((self.endpoint.connect(&address).await.ok()?, call, ordinal))
    }

    /// An honest request to the leader.
    async fn ask(&self, (module, number): (u8, u8), handle: Uuid, body: &impl Serialize) -> Option<Vec<u8>> {
        for _ in &self.engines {
            let (peer, call, _) = self.aim(module, number).await?;
            let request =
                Request { peer, call: Call { handle, ..call }, body: encode(body), exposed: Vec::new() };
            match self.send(request).await {
                Err(Status::NOT_LEADER) => self.leader.update(|leader| (leader + 1) % self.engines.len()),
                answer => return answer.ok(),
            }
        }
        None
    }

    /// Connects, and opens whatever it can: its containers of both kinds, a new copy, and those of the others.
    async fn equip(&self, own: [Uuid; 2]) {
        let memory = self.memory();
        for old in memory.pool_handles.take() {
            memory.uuids.add(old);
            if !memory.one_in(4) {
                self.ask((module::POOL, pool::DISCONNECT), old, &()).await;
            }
        }
        memory.handles.take().into_iter().for_each(|old| memory.uuids.add(old.handle));
        let (pool_handle, identity) = (memory.new_uuid(), Identity { uid: ROGUE, gid: ROGUE });
        let capabilities = Capabilities::READ.with(Capabilities::CREATE_CONTAINER);
        let connect = PoolConnect { pool: POOL.parse().expect("a name"), identity, capabilities };
        self.ask((module::POOL, pool::CONNECT), pool_handle, &connect).await;

        let open = |container| ContainerOpen {
            pool_handle,
            container: Name::Uuid(container),
            capabilities: Capabilities::ALL,
            hold: false,
            shared: false,
        };
        let copy = memory.new_uuid();
        for (uuid, kind) in [
            (own[0], ContainerKind::Timed),
            (own[1], ContainerKind::Transactional),
            (copy, ContainerKind::Timed),
        ] {
            let properties =
                ContainerProperties { kind, layout: "POSIX".to_owned(), ..ContainerProperties::default() };
            let (create, handle) =
                (ContainerCreate { uuid, label: None, properties, acl: None, request: 0 }, memory.new_uuid());
            if uuid == copy {
                self.ask((module::CONTAINER, container::CREATE_COPY), pool_handle, &create).await;
                self.ask((module::CONTAINER, container::OPEN_CLAIMED), handle, &(open(uuid), false)).await;
            } else {
                self.ask((module::CONTAINER, container::CREATE_LEVELLED), pool_handle, &create).await;
                self.ask((module::CONTAINER, container::OPEN_LEVELLED), handle, &open(uuid)).await;
                self.ask(
                    (module::CONTAINER, container::EPOCH_HOLD),
                    handle,
                    &EpochRequest { epoch: Epoch(1) },
                )
                .await;
            }
        }

        let list = self
            .ask((module::POOL, pool::LIST_CONTAINERS), pool_handle, &ContainerListRequest { after: None })
            .await;
        let list: ContainerList = list.and_then(|list| decode(&list).ok()).unwrap_or_default();
        memory.containers.take();
        for entry in list.containers {
            memory.containers.add(entry.uuid);
            let Some(label) = entry.label else { continue };
            memory.labels.add(label.to_string());
            let read = ContainerOpen { capabilities: Capabilities::READ, ..open(entry.uuid) };
            let (handle, all) = (memory.new_uuid(), AttributesGet { names: Vec::new(), after: None });
            if label.as_str().starts_with("home")
                && self.ask((module::CONTAINER, container::OPEN_LEVELLED), handle, &read).await.is_some()
            {
                self.ask((module::CONTAINER, container::ATTRIBUTES_GET), handle, &all).await;
            }
        }
        own.into_iter().chain([copy]).for_each(|uuid| memory.containers.add(uuid));
    }

    fn any_procedure(&self) -> &'static Procedure {
        let memory = self.memory();
        loop {
            let procedure = &PROCEDURES[memory.below(PROCEDURES.len())];
            // Those that end handles would leave the others nothing to work with.
            let weight = match (procedure.module, procedure.number) {
                _ if procedure.best != Status::OK => 1,
                _ if !procedure.is_reached_in(&self.known.answers.borrow()) => 16,
                (module::POOL, pool::DISCONNECT)
                | (module::CONTAINER, container::CLOSE | container::CLOSE_OTHERS) => 1,
                _ if procedure.through == Through::Transactional => 8,
                (
                    module::OBJECT,
                    object_procedure::UPDATE | object_procedure::TRANSACT | object_procedure::GATE,
                ) => 32,
                (module::OBJECT, _) => 12,
                _ => 4,
            };
            if memory.below(32) < weight {
                return procedure;
            }
        }
    }

    async fn make_up(&self, procedure: &Procedure) -> Option<Request> {
        let (memory, (peer, mut call, ordinal)) =
            (self.memory(), self.aim(procedure.module, procedure.number).await?);
        memory.now.set(self.env.clock().wall().0 / 1_000_000);
        let fits = |opened: &Opened| {
            procedure.through != if opened.is_timed { Through::Transactional } else { Through::Timed }
        };
        let opened = (0..8).filter_map(|_| memory.recall(&memory.handles)).find(fits);
        call.handle = match procedure.through {
            _ if memory.one_in(16) => memory.uuid(""),
            Through::Nothing => Uuid::nil(),
            Through::NewHandle => memory.new_uuid(),
            Through::Pool => memory.uuid("pool_handle"),
            Through::Container | Through::Timed | Through::Transactional => {
                opened.map_or(Uuid::nil(), |opened| opened.handle)
            }
        };
        memory.named.set(call.handle);
        let mut draft = Draft {
            memory,
            endpoint: &self.endpoint,
            peer,
            ordinal: (ordinal, self.targets.borrow().len()),
            is_timed: opened.is_none_or(|opened| opened.is_timed),
            exposed: Vec::new(),
        };
        let mut body = (procedure.body)(&mut draft);
        if memory.one_in(10) {
            memory.garble(&mut body);
        }
        if procedure.module != module::OBJECT && memory.one_in(3) {
            let span_us = if memory.one_in(2) { 0 } else { memory.number("") };
            body = [&memory.number("request").to_le_bytes()[..], &span_us.to_le_bytes(), &body].concat();
            call.flags |= FLAG_REPEAT;
        }
        if procedure.module != module::OBJECT && memory.one_in(12) {
            let room = IoBuffer::zeroed(memory.pick(&[0, 1, 4096, 4096]));
            body = [place_of(draft.expose(room, Access::Write)), body].concat();
            call.flags |= memory.pick(&FLAGS_OF_ROOM);
        }
        match memory.below(80) {
            0 => call.flags = memory.random() as u16,
            1 => call.rank = memory.number("") as u32,
            2 => call.target = memory.number("") as u32,
            3 | 4 => call.map_version = memory.number("") as u32,
            5 | 6 => call.timeout = Duration::from_micros(memory.below(2000) as u64),
            7..30 => call.timeout = Duration::from_secs(3600),
            _ => {}
        }
        Some(Request { peer, call, body, exposed: draft.exposed })
    }

    async fn send_any(self: &Rc<Self>) {
        let (memory, procedure) = (self.memory(), self.any_procedure());
        let Some(request) = self.make_up(procedure).await else { return };
        let copies = if memory.one_in(50) { memory.pick(&BURSTS) } else { 0 };
        for _ in 0..copies {
            let (rogue, copy) =
                (self.clone(), Request { body: request.body.clone(), exposed: Vec::new(), ..request });
            self.env.scheduler().spawn(
                Class::Foreground,
                "burst",
                async move { drop(rogue.send(copy).await) },
            );
        }
        let (rogue, (done, is_done)) = (self.clone(), oneshot());
        self.known.model.log(|| {
            format!(
                "rogue: {} x {}, {:?} {:02x?}",
                copies + 1,
                procedure.name,
                request.call,
                &request.body[..request.body.len().min(160)]
            )
        });
        self.env.scheduler().spawn(Class::Foreground, "request", async move {
            let status = rogue.send(request).await.err().unwrap_or(Status::OK);
            rogue.known.note_answer(procedure, status);
            done.send(());
        });
        let _ = timeout(self.env.clock(), self.env.clock().now() + PATIENCE, is_done).await;
    }

    async fn send(&self, Request { peer, call, body, exposed }: Request) -> Result<Vec<u8>, Status> {
        let reply = self.endpoint.call(peer, &call, &[&body]).await;
        for buffer in exposed.into_iter().map(|exposed| self.endpoint.withdraw(exposed, true)) {
            if !is_zero(buffer.as_slice()) {
                self.known.check_unseen(call.opcode, buffer.as_slice());
            }
        }
        match reply {
            Ok(reply) => {
                self.known.check_unseen(call.opcode, reply.body());
                self.learn(&call, reply.body());
                Ok(reply.body().to_vec())
            }
            Err(error) => {
                if let RpcError::Refused { message, .. } = &error {
                    self.known.model.log(|| format!("rogue: {:?}: {message:.200}", call.opcode));
                    self.known.check_unseen(call.opcode, message.as_bytes());
                }
                Err(error.status())
            }
        }
    }

    fn learn(&self, call: &Call, reply: &[u8]) {
        let memory = self.memory();
        match (call.opcode.module(), call.opcode.procedure()) {
            (module::POOL, pool::CONNECT) => {
                let Ok(PoolConnected { uuid, map, .. }) = decode(reply) else { return };
                memory.pool.set(uuid);
                memory.pool_handles.add(call.handle);
                self.targets.replace(PoolMap::from_changes(&map).expect("a whole map").targets().to_vec());
            }
            (module::OBJECT, object_procedure::ENUMERATE) => {
                let note = |entry| match entry {
                    Enumerated::Object(object) => memory.objects.add(object),
                    Enumerated::Key(key) | Enumerated::Punch(key, _) => memory.keys.add(key.to_vec()),
                    Enumerated::Extent { epoch, .. } => memory.numbers.add(epoch.0),
                };
                let _ = parse_enumerated(EnumerateKind::Objects, reply, note)
                    .or_else(|_| parse_enumerated(EnumerateKind::Keys, reply, note));
            }
            (module::OBJECT, object_procedure::GATE) => {
                if let Ok(lease_wire::Reply::Done { opening }) = decode(reply) {
                    memory.opening.set(opening);
                }
            }
            (module::OBJECT, _) => {
                reply.try_into().into_iter().for_each(|stamp| memory.numbers.add(u64::from_le_bytes(stamp)))
            }
            _ => {
                let levelled = decode::<(ContainerOpened, Option<Levels>)>(reply).map(|(opened, _)| opened);
                if let Ok(opened) = levelled.or_else(|_| decode(reply)) {
                    memory.handles.add(Opened {
                        handle: call.handle,
                        is_timed: opened.properties.kind == ContainerKind::Timed,
                    });
                }
                decode(reply).into_iter().for_each(|epoch| memory.numbers.add(epoch));
                // In postcard a UUID follows its length.
                reply
                    .windows(17)
                    .filter_map(|bytes| decode(bytes).ok())
                    .for_each(|uuid| memory.uuids.add(uuid));
            }
        }
    }
}
