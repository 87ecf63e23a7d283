//! Intent, which is what operators want, as the state of a group: its commands and rows as bytes.

use crate::commands::{BadCommand, Commands, raised_version, version_of, version_to_wire};
use crate::recent::Recent;
use crate::replicated::Replicated;
use crate::tables::{Key, KeyType, RowChange, Table, Tables};
use bytes::Bytes;
use prost::Message;
use proto::v1::propose_request::Ask;
use proto::v1::snapshot_record::Record as RecordBytes;
use proto::{BadMessage, json, v1};
use state::access::Edit;
use state::{Command, Loss, Record, Session, Stamped, State, WriteReply, Written};
use std::sync::Arc;
use types::access;
use types::intent::{
    ClientId, Event, Fault, Incarnation, Kind, Position, Reason, Removal, ResourceId, Restore, Revision,
    Stored, Write,
};
use types::{ClusterVersion, UnixMs};

impl Replicated for State {
    const GROUP: &'static str = "intent";
    const DIRECTORY: &'static str = "";
    /// Under thousands of writes a second, snapshots of a large state would otherwise take a third of the CPU time.
    const SNAPSHOT_PAUSES: u32 = 50;
    const LOG_BYTES_MAX: u64 = 256 << 20;

    type Recent = Recent;
}

impl Commands for State {
    type Write = Write;
    type Reply = WriteReply;
    type Command = Stamped;

    fn is_founded(&self) -> bool {
        self.cluster().is_some()
    }

    fn founding(&self, at: UnixMs, cluster: &str, random: u64) -> Option<Bytes> {
        let command = Command::Found { cluster: cluster.to_owned(), incarnation: incarnation(random) };
        (!self.is_founded()).then(|| encode(&Stamped { at, command }))
    }

    fn version(&self) -> ClusterVersion {
        self.version()
    }

    fn raise_version(at: UnixMs, to: ClusterVersion) -> Bytes {
        encode(&Stamped { at, command: Command::RaiseVersion(to) })
    }

    fn confirm_restore(at: UnixMs) -> Option<Bytes> {
        Some(encode(&Stamped { at, command: Command::ConfirmRestore }))
    }

    fn encode(at: UnixMs, write: &Write) -> Bytes {
        stamp(at, v1::command::Command::Write(write.into()))
    }

    fn decode(bytes: Bytes) -> Result<Stamped, BadCommand> {
        let wire = v1::Command::decode(bytes).map_err(BadCommand::NoMessage)?;
        let command = match wire.command.ok_or(BadCommand::Unknown)? {
            v1::command::Command::Found(found) => {
                if found.cluster.is_empty() {
                    return Err(BadCommand::Bad(BadMessage::missing("found.cluster")));
                }
                Command::Found { cluster: found.cluster, incarnation: Incarnation(found.incarnation) }
            }
            v1::command::Command::Write(write) => {
                let write = Write::try_from(write);
                Command::Write(write.map_err(|faults| BadCommand::BadWrite(texts(&faults)))?)
            }
            v1::command::Command::RaiseVersion(to) => Command::RaiseVersion(raised_version(to)?),
            v1::command::Command::ConfirmRestore(_) => Command::ConfirmRestore,
        };
        Ok(Stamped { at: UnixMs(wire.unix_ms), command })
    }

    fn apply_command(&mut self, index: u64, command: &Stamped) -> (v1::ProposeReply, Option<Written>) {
        let (reply, written) = self.apply(index, command);
        (reply_to_wire(&reply), written)
    }

    fn refused(&self, why: String) -> v1::ProposeReply {
        let reason = Reason::Malformed { text: why };
        let fault = Fault { subject: "write".to_owned(), field: "changes".to_owned(), reason };
        reply_to_wire(&WriteReply { position: self.position(), faults: vec![fault] })
    }

    fn write_to_wire(write: &Write) -> Ask {
        Ask::Write(write.into())
    }

    fn write_from_wire(ask: Ask) -> Result<Write, BadMessage> {
        let Ask::Write(write) = ask else {
            return Err(BadMessage::malformed("ask", "it is for another group"));
        };
        Write::try_from(write).map_err(|faults| BadMessage::malformed("write", texts(&faults)))
    }

    fn reply_from_wire(reply: v1::ProposeReply) -> Result<WriteReply, BadMessage> {
        let incarnation = Incarnation(reply.incarnation);
        Ok(WriteReply {
            position: Position { incarnation, revision: Revision(reply.revision) },
            faults: reply.faults.into_iter().map(Into::into).collect(),
        })
    }
}

impl Tables for State {
    const TABLES: &'static [Table] = &[
        Table { name: RESOURCES, keys: KeyType::Text, row: RecordBytes::Resource },
        Table { name: SESSIONS, keys: KeyType::Bytes, row: RecordBytes::Session },
        // Empty in clusters of version 1. Their releases ignore it.
        Table { name: REMOVALS, keys: KeyType::Text, row: RecordBytes::Removal },
        // Empty before version 5.
        Table { name: ACCESS, keys: KeyType::Text, row: RecordBytes::Access },
    ];

    type Record = Record;
    type Changes = Written;

    fn to_head(&self) -> v1::SnapshotHead {
        let head = self.head();
        v1::SnapshotHead {
            cluster: head.cluster,
            incarnation: head.incarnation.0,
            revision: head.revision.0,
            shrink_revision: head.shrink_revision.0,
            losses: head.losses.iter().map(loss_to_wire).collect(),
            version: version_to_wire(head.version),
            restore: head.restore.as_ref().map(Into::into),
            ..v1::SnapshotHead::default()
        }
    }

    fn from_head(head: &v1::SnapshotHead) -> Self {
        let head = state::Head {
            version: version_of(head),
            cluster: head.cluster.clone(),
            incarnation: Incarnation(head.incarnation),
            revision: Revision(head.revision),
            shrink_revision: Revision(head.shrink_revision),
            losses: head.losses.iter().filter_map(loss_from_wire).collect(),
            restore: head.restore.as_ref().map(Restore::from),
        };
        Self::restore(head, [])
    }

    fn insert(&mut self, record: Record) {
        self.restore_record(record);
    }

    fn all_records(&self) -> Box<dyn Iterator<Item = Record> + Send> {
        let resources: Vec<Arc<Stored>> = self.resources().cloned().collect();
        let sessions: Vec<Session> = self.sessions().collect();
        let removals: Vec<Removal> = self.removals().collect();
        let resources = resources.into_iter().map(Record::Resource);
        let sessions = sessions.into_iter().map(Record::Session);
        let audit = self.access().audit_after(0).cloned().map(access::Record::Audit);
        let receipts = self.access().receipts().copied().map(access::Record::Receipt);
        let origins = self.access().key_origins().cloned().map(access::Record::KeyOrigin);
        let access: Vec<_> =
            self.access().records().cloned().chain(audit).chain(receipts).chain(origins).collect();
        let removals = removals.into_iter().map(Record::Removal);
        Box::new(resources.chain(sessions).chain(removals).chain(access.into_iter().map(Record::Access)))
    }

    fn row_changes(written: &Written) -> Vec<RowChange<Record>> {
        let event = |event: &Event| match event {
            Event::Put(stored) => RowChange::Put(Record::Resource(stored.clone())),
            Event::Delete(id) => RowChange::Delete(resource_key(RESOURCES, id)),
        };
        let session = RowChange::Put(Record::Session(written.session));
        let forgotten = |client: ClientId| RowChange::Delete(Key { table: SESSIONS, key: client.0.to_vec() });
        let removal = |(id, removal): (&ResourceId, &Option<Removal>)| match removal {
            Some(removal) => RowChange::Put(Record::Removal(removal.clone())),
            None => RowChange::Delete(resource_key(REMOVALS, id)),
        };
        let access = written.access.iter().map(|edit| match edit {
            Edit::Put(record) => RowChange::Put(Record::Access(record.clone())),
            Edit::Delete(record) => RowChange::Delete(access_key(record)),
        });
        let events = written.events.iter().map(event);
        let sessions = [session].into_iter().chain(written.forgotten.map(forgotten));
        events.chain(sessions).chain(written.removals.iter().map(removal)).chain(access).collect()
    }

    fn key(record: &Record) -> Key {
        match record {
            Record::Resource(stored) => resource_key(RESOURCES, &stored.resource.id()),
            Record::Session(session) => Key { table: SESSIONS, key: session.client.0.to_vec() },
            Record::Removal(removal) => resource_key(REMOVALS, &removal.id),
            Record::Access(record) => access_key(record),
        }
    }

    fn to_bytes(record: &Record) -> RecordBytes {
        match record {
            Record::Resource(stored) => {
                RecordBytes::Resource(v1::Stored::from(stored.as_ref()).encode_to_vec().into())
            }
            Record::Session(session) => {
                let wire = v1::Session {
                    client: session.client.0.to_vec().into(),
                    sequence: session.sequence,
                    revision: session.revision.0,
                };
                RecordBytes::Session(wire.encode_to_vec().into())
            }
            Record::Removal(removal) => {
                RecordBytes::Removal(v1::Removal::from(removal).encode_to_vec().into())
            }
            Record::Access(record) => RecordBytes::Access(json::text(record).into()),
        }
    }

    fn from_bytes(bytes: RecordBytes) -> Result<Record, String> {
        match bytes {
            RecordBytes::Resource(bytes) => {
                let wire = v1::Stored::decode(bytes).map_err(|error| error.to_string())?;
                let stored = Stored::try_from(wire).map_err(|error| error.to_string())?;
                Ok(Record::Resource(Arc::new(stored)))
            }
            RecordBytes::Session(bytes) => {
                let wire = v1::Session::decode(bytes).map_err(|error| error.to_string())?;
                let client = wire.client.as_ref().try_into();
                let client = client
                    .map_err(|_| format!("a client id has {} bytes instead of 16", wire.client.len()))?;
                let (sequence, revision) = (wire.sequence, Revision(wire.revision));
                Ok(Record::Session(Session { client: ClientId(client), sequence, revision }))
            }
            RecordBytes::Removal(bytes) => {
                let wire = v1::Removal::decode(bytes).map_err(|error| error.to_string())?;
                Removal::try_from(wire).map(Record::Removal).map_err(|error| error.to_string())
            }
            RecordBytes::Access(bytes) => {
                json::parse("access", &bytes).map(Record::Access).map_err(|error| error.to_string())
            }
            RecordBytes::UsageRow(_)
            | RecordBytes::UsageLog(_)
            | RecordBytes::UsageStock(_)
            | RecordBytes::Spent(_) => Err("it belongs to another group".to_owned()),
        }
    }
}

fn resource_key(table: &'static str, id: &ResourceId) -> Key {
    Key { table, key: id.to_string().into_bytes() }
}

fn access_key(record: &access::Record) -> Key {
    Key { table: ACCESS, key: record.key().into_bytes() }
}

/// All JSON readers can represent integers of 53 bits.
pub(crate) fn incarnation(random: u64) -> Incarnation {
    Incarnation((random >> 11).max(1))
}

pub(crate) fn encode(stamped: &Stamped) -> Bytes {
    let command = match &stamped.command {
        Command::Found { cluster, incarnation } => {
            v1::command::Command::Found(v1::Found { cluster: cluster.clone(), incarnation: incarnation.0 })
        }
        Command::Write(write) => v1::command::Command::Write(write.into()),
        Command::RaiseVersion(to) => v1::command::Command::RaiseVersion(to.number()),
        Command::ConfirmRestore => v1::command::Command::ConfirmRestore(true),
    };
    stamp(stamped.at, command)
}

fn stamp(at: UnixMs, command: v1::command::Command) -> Bytes {
    v1::Command { unix_ms: at.0, command: Some(command) }.encode_to_vec().into()
}

fn reply_to_wire(reply: &WriteReply) -> v1::ProposeReply {
    v1::ProposeReply {
        incarnation: reply.position.incarnation.0,
        revision: reply.position.revision.0,
        faults: reply.faults.iter().map(Into::into).collect(),
        metering: None,
    }
}

fn texts(faults: &[Fault]) -> String {
    faults.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

fn loss_to_wire((kind, Loss { of, lost }): (Kind, Loss)) -> v1::Loss {
    v1::Loss { kind: kind.to_string(), of, lost }
}

/// Returns `None` for a kind of a newer release, which this one cannot judge.
fn loss_from_wire(wire: &v1::Loss) -> Option<(Kind, Loss)> {
    let kind = Kind::ALL.into_iter().find(|kind| kind.as_str() == wire.kind)?;
    Some((kind, Loss { of: wire.of, lost: wire.lost }))
}

const RESOURCES: &str = "resources";
const SESSIONS: &str = "sessions";
const REMOVALS: &str = "removals";
const ACCESS: &str = "access";
