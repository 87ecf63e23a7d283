//! The usage ledger as the state of a group: its commands and rows as bytes.

use crate::commands::{BadCommand, Commands, raised_version, version_of, version_to_wire};
use crate::replicated::Replicated;
use crate::tables::{Key, KeyType, RowChange, Table, Tables};
use bytes::Bytes;
use metering::spending::SpentUntil;
use metering::{
    Changes, Command, Detail, Grain, Head, Ledger, Log, Record, Reply, RowId, Series, Stamped, StockId,
};
use prost::Message;
use proto::limit_id::draws;
use proto::roll_up::{log_id, mode_to_wire, user_to_wire};
use proto::v1::propose_reply::Metering;
use proto::v1::propose_request::Ask;
use proto::v1::snapshot_record::Record as RecordBytes;
use proto::{BadMessage, json, v1};
use std::sync::Arc;
use types::roll_up::{LogId, Mode, RollUpRefusal, RolledUp, Sums, UsageLine};
use types::spending::Account;
use types::{ClusterVersion, Draw, LimitId, Subject, TenantName, UnixMs};

impl Replicated for Ledger {
    const GROUP: &'static str = "metering";
    const DIRECTORY: &'static str = "metering";
    /// Half of it holds the entries that are kept, if they have 40 KB on average.
    const LOG_BYTES_MAX: u64 = 4 << 30;

    type Recent = ();

    /// Hundreds of edges write hundreds of entries a second, and millions of rows take minutes to send and read.
    fn log_kept(snapshot_every: u64) -> u64 {
        5 * snapshot_every
    }
}

impl Commands for Ledger {
    type Write = Command;
    type Reply = Reply;
    type Command = Stamped;

    fn version(&self) -> ClusterVersion {
        self.head().version
    }

    fn raise_version(at: UnixMs, to: ClusterVersion) -> Bytes {
        Self::encode(at, &Command::RaiseVersion(to))
    }

    fn encode(at: UnixMs, command: &Command) -> Bytes {
        let command = match command {
            Command::RollUp(roll_up) => v1::metering_command::Command::RollUp(roll_up.into()),
            Command::Erase { tenant } => v1::metering_command::Command::Erase(erase_to_wire(tenant)),
            Command::Draw(draws) => v1::metering_command::Command::Draw(draw_to_wire(draws)),
            Command::Spend(spending) => v1::metering_command::Command::Spend(json::text(spending).into()),
            Command::RaiseVersion(to) => v1::metering_command::Command::RaiseVersion(to.number()),
        };
        v1::MeteringCommand { unix_ms: at.0, command: Some(command) }.encode_to_vec().into()
    }

    fn decode(bytes: Bytes) -> Result<Stamped, BadCommand> {
        let wire = v1::MeteringCommand::decode(bytes).map_err(BadCommand::NoMessage)?;
        let command = match wire.command.ok_or(BadCommand::Unknown)? {
            v1::metering_command::Command::RollUp(roll_up) => roll_up.try_into().map(Command::RollUp),
            v1::metering_command::Command::Erase(erase) => self::erase(&erase),
            v1::metering_command::Command::Draw(draw) => draws(&draw).map(Command::Draw),
            v1::metering_command::Command::Spend(spending) => {
                json::parse("spend", &spending).map(Command::Spend)
            }
            v1::metering_command::Command::RaiseVersion(to) => Ok(Command::RaiseVersion(raised_version(to)?)),
        };
        Ok(Stamped { at: UnixMs(wire.unix_ms), command: command.map_err(BadCommand::Bad)? })
    }

    fn apply_command(&mut self, index: u64, command: &Stamped) -> (v1::ProposeReply, Option<Changes>) {
        let (reply, changes) = self.apply(index, command);
        let metering = match reply {
            Reply::RolledUp(rolled_up) => Metering::RollUp((&rolled_up).into()),
            Reply::Erased { rows } => Metering::Erase(v1::EraseReply { rows }),
            Reply::Drawn { amounts } => Metering::Draw(v1::DrawReply { amounts }),
            Reply::Spent { is_counted } => Metering::Spend(is_counted),
            Reply::VersionRaised => return (v1::ProposeReply::default(), Some(changes)),
        };
        (reply_to_wire(metering), Some(changes))
    }

    fn refused(&self, why: String) -> v1::ProposeReply {
        // An erase command holds only a name, which is never too large.
        reply_to_wire(Metering::RollUp((&RolledUp::Refused(RollUpRefusal::Malformed(why))).into()))
    }

    fn write_to_wire(command: &Command) -> Ask {
        match command {
            Command::RollUp(roll_up) => Ask::RollUp(roll_up.into()),
            Command::Erase { tenant } => Ask::Erase(erase_to_wire(tenant)),
            Command::Draw(draws) => Ask::Draw(draw_to_wire(draws)),
            Command::Spend(spending) => Ask::Spend(json::text(spending).into()),
            Command::RaiseVersion(to) => Ask::RaiseVersion(to.number()),
        }
    }

    fn write_from_wire(ask: Ask) -> Result<Command, BadMessage> {
        match ask {
            Ask::RollUp(roll_up) => roll_up.try_into().map(Command::RollUp),
            Ask::Erase(erase) => self::erase(&erase),
            Ask::Draw(draw) => draws(&draw).map(Command::Draw),
            Ask::Spend(spending) => json::parse("spend", &spending).map(Command::Spend),
            Ask::Write(_) | Ask::RaiseVersion(_) | Ask::ConfirmRestore(_) => {
                Err(BadMessage::malformed("ask", "it is for another group"))
            }
        }
    }

    fn reply_from_wire(reply: v1::ProposeReply) -> Result<Reply, BadMessage> {
        match reply.metering.ok_or_else(|| BadMessage::missing("metering"))? {
            Metering::RollUp(rolled_up) => rolled_up.try_into().map(Reply::RolledUp),
            Metering::Erase(erased) => Ok(Reply::Erased { rows: erased.rows }),
            Metering::Draw(drawn) => Ok(Reply::Drawn { amounts: drawn.amounts }),
            Metering::Spend(is_counted) => Ok(Reply::Spent { is_counted }),
        }
    }
}

impl Tables for Ledger {
    const TABLES: &'static [Table] = &[
        Table { name: ROWS, keys: KeyType::Bytes, row: RecordBytes::UsageRow },
        Table { name: LOGS, keys: KeyType::Bytes, row: RecordBytes::UsageLog },
        Table { name: STOCKS, keys: KeyType::Bytes, row: RecordBytes::UsageStock },
        Table { name: SPENT, keys: KeyType::Bytes, row: RecordBytes::Spent },
    ];

    type Record = Record;
    type Changes = Changes;

    fn to_head(&self) -> v1::SnapshotHead {
        let Head { version, revision, now, newest, agreed, detail, folding, spent_until } = self.head();
        let SpentUntil { at: UnixMs(spent_until_unix_ms), is_spending } = spent_until;
        let Detail { hourly_from, daily_from, kept_from } = detail;
        let folding = folding.map(String::from).unwrap_or_default();
        let ledger = v1::LedgerHead {
            now,
            newest,
            hourly_from,
            daily_from,
            kept_from,
            folding,
            agreed,
            spent_until_unix_ms,
            is_spending,
        };
        let version = version_to_wire(version);
        v1::SnapshotHead { version, revision, ledger: Some(ledger), ..v1::SnapshotHead::default() }
    }

    fn from_head(head: &v1::SnapshotHead) -> Self {
        let ledger = head.ledger.clone().unwrap_or_default();
        let v1::LedgerHead {
            now,
            newest,
            hourly_from,
            daily_from,
            kept_from,
            folding,
            agreed,
            spent_until_unix_ms,
            is_spending,
        } = ledger;
        let detail = Detail { hourly_from, daily_from, kept_from };
        let (revision, folding) = (head.revision, folding.parse().ok());
        let version = version_of(head);
        let spent_until = SpentUntil { at: UnixMs(spent_until_unix_ms), is_spending };
        Self::restore(Head { version, revision, now, newest, agreed, detail, folding, spent_until })
    }

    fn insert(&mut self, record: Record) {
        self.restore_record(record);
    }

    fn all_records(&self) -> Box<dyn Iterator<Item = Record> + Send> {
        Box::new(self.records())
    }

    fn row_changes(changes: &Changes) -> Vec<RowChange<Record>> {
        let put = changes.put.iter().cloned().map(RowChange::Put);
        let rows = changes.deleted_rows.iter().map(|id| RowChange::Delete(row_key(id)));
        let logs = changes.deleted_logs.iter().map(|id| RowChange::Delete(log_key(*id)));
        let stocks = changes.deleted_stocks.iter().map(|id| RowChange::Delete(stock_key(id)));
        let spent =
            changes.deleted_spent.iter().map(|(day, account)| RowChange::Delete(spent_key(*day, account)));
        put.chain(rows).chain(logs).chain(stocks).chain(spent).collect()
    }

    fn key(record: &Record) -> Key {
        match record {
            Record::Row(id, _) => row_key(id),
            Record::Log(log) => log_key(log.id),
            Record::Stock(id, _) => stock_key(id),
            Record::Spent(line) => spent_key(line.day, &line.account),
        }
    }

    fn to_bytes(record: &Record) -> RecordBytes {
        match record {
            Record::Row(id, sums) => {
                let line = Some(line_to_wire(id, sums));
                let (is_day, is_month) = (id.grain == Grain::Day, id.grain == Grain::Month);
                let row = v1::UsageRow { is_day, is_month, line };
                RecordBytes::UsageRow(row.encode_to_vec().into())
            }
            Record::Log(log) => {
                let wire = v1::UsageLog {
                    log: log.id.0.to_vec().into(),
                    edge: log.edge.to_string(),
                    last: log.last,
                    hour: log.hour,
                };
                RecordBytes::UsageLog(wire.encode_to_vec().into())
            }
            Record::Spent(line) => RecordBytes::Spent(json::text(line).into()),
            Record::Stock((limit, window), drawn) => {
                let wire = v1::UsageStock { limit: Some(limit.into()), window: *window, drawn: *drawn };
                RecordBytes::UsageStock(wire.encode_to_vec().into())
            }
        }
    }

    fn from_bytes(bytes: RecordBytes) -> Result<Record, String> {
        match bytes {
            RecordBytes::UsageRow(bytes) => {
                let wire = v1::UsageRow::decode(bytes).map_err(|error| error.to_string())?;
                let line = wire.line.ok_or("a row has no line")?;
                let line = UsageLine::try_from(line).map_err(|error| error.to_string())?;
                let of = Arc::new(Series::from_line(&line));
                let grain = match (wire.is_month, wire.is_day) {
                    (true, _) => Grain::Month,
                    (_, true) => Grain::Day,
                    _ => Grain::Hour,
                };
                Ok(Record::Row(RowId { tenant: line.tenant, grain, at: line.hour, of }, line.sums))
            }
            RecordBytes::UsageLog(bytes) => {
                let wire = v1::UsageLog::decode(bytes).map_err(|error| error.to_string())?;
                let id = log_id("log", &wire.log).map_err(|error| error.to_string())?;
                let edge = wire.edge.parse().map_err(|error| format!("edge: {error}"))?;
                Ok(Record::Log(Log { id, edge, last: wire.last, hour: wire.hour }))
            }
            RecordBytes::UsageStock(bytes) => {
                let wire = v1::UsageStock::decode(bytes).map_err(|error| error.to_string())?;
                let limit = wire.limit.as_ref().ok_or("a stock has no limit")?;
                let limit = LimitId::try_from(limit).map_err(|error| error.to_string())?;
                Ok(Record::Stock((limit, wire.window), wire.drawn))
            }
            RecordBytes::Spent(bytes) => {
                json::parse("spent", &bytes).map(Record::Spent).map_err(|error| error.to_string())
            }
            RecordBytes::Resource(_)
            | RecordBytes::Session(_)
            | RecordBytes::Removal(_)
            | RecordBytes::Access(_) => Err("it belongs to another group".to_owned()),
        }
    }
}

fn erase(wire: &v1::EraseRequest) -> Result<Command, BadMessage> {
    let tenant = wire.tenant.parse().map_err(|error| BadMessage::malformed("tenant", error));
    tenant.map(|tenant| Command::Erase { tenant })
}

fn erase_to_wire(tenant: &TenantName) -> v1::EraseRequest {
    v1::EraseRequest { tenant: tenant.to_string() }
}

fn draw_to_wire(draws: &[Draw]) -> v1::DrawRequest {
    v1::DrawRequest { draws: draws.iter().map(Into::into).collect() }
}

fn reply_to_wire(metering: Metering) -> v1::ProposeReply {
    v1::ProposeReply { metering: Some(metering), ..v1::ProposeReply::default() }
}

fn line_to_wire(id: &RowId, sums: &Sums) -> v1::UsageLine {
    let Series { key, model, version, region, mode, user } = &*id.of;
    v1::UsageLine {
        tenant: id.tenant.to_string(),
        key: key.to_string(),
        model: model.to_string(),
        version: version.digest().to_vec().into(),
        region: region.to_string(),
        hour: id.at,
        mode: mode_to_wire(*mode),
        user: user_to_wire(*user),
        sums: Some(sums.into()),
    }
}

/// The key is the grain (1 byte), the time (4 bytes, big endian), and the names, none of which contains a zero byte.
///
/// Time comes first because nearly all writes are for the current hour. The rest follows the order of the ledger, so
/// that loading the image only appends.
fn row_key(id: &RowId) -> Key {
    let Series { key, model, version, region, mode, user } = &*id.of;
    let grain = match id.grain {
        Grain::Day => 0,
        Grain::Hour => 1,
        Grain::Month => 2,
    };
    let mut bytes = vec![grain];
    bytes.extend(id.at.to_be_bytes());
    for name in [id.tenant.as_str(), &key.to_string(), model.as_str()] {
        bytes.extend(name.as_bytes());
        bytes.push(0);
    }
    bytes.extend(version.digest());
    bytes.extend(region.as_str().as_bytes());
    if *mode != Mode::default() {
        bytes.push(0);
        bytes.extend(mode.as_str().as_bytes());
    }
    if let Some(user) = user {
        bytes.push(0);
        bytes.extend(user.to_string().as_bytes());
    }
    Key { table: ROWS, key: bytes }
}

fn log_key(id: LogId) -> Key {
    Key { table: LOGS, key: id.0.to_vec() }
}

/// The key is the names, none of which contains a zero byte, and the window (4 bytes, big endian).
fn stock_key((limit, window): &StockId) -> Key {
    let (kind, subject) = match &limit.subject {
        Subject::Tenant => ("", String::new()),
        Subject::Model(model) => ("model", model.to_string()),
        Subject::Key(key) => ("key", key.to_string()),
    };
    let mut bytes = Vec::new();
    for name in [limit.tenant.as_str(), kind, &subject, limit.limit.as_str()] {
        bytes.extend(name.as_bytes());
        bytes.push(0);
    }
    bytes.extend(window.to_be_bytes());
    Key { table: STOCKS, key: bytes }
}

/// The key is the day (4 bytes, big endian), and the account as JSON.
fn spent_key(day: u32, account: &Account) -> Key {
    Key { table: SPENT, key: [&day.to_be_bytes(), json::text(account).as_bytes()].concat() }
}

const SPENT: &str = "spent";
const STOCKS: &str = "stocks";
const ROWS: &str = "usage";
const LOGS: &str = "logs";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Machine;
    use crate::sample::{apply, assert_golden, hex, machine_of, membership, normal};
    use crate::snapshot;
    use openraft::storage::{RaftSnapshotBuilder, RaftStateMachine};
    use std::path::Path;
    use types::intent::Limit;
    use types::roll_up::RollUp;
    use types::{KeyId, ModelVersion};

    const HOUR: u32 = 490_000;

    fn roll_up(sequence: u64, tenant: &str, hour: u32) -> Stamped {
        let sums = Sums { requests: 1, prompt_tokens: 20, cached_tokens: 10, ..Sums::default() };
        let line = UsageLine {
            tenant: tenant.parse().unwrap(),
            key: KeyId::from_random([1; 10]),
            model: "llama".parse().unwrap(),
            version: ModelVersion::from_digest([7; 32]),
            region: "us-east".parse().unwrap(),
            hour,
            mode: Mode::Online,
            user: None,
            sums: Sums { completion_tokens: 5, cost_nanos: 1_000, unpriced_requests: 1, ..sums },
        };
        let edge = "us-east/e1".parse().unwrap();
        let (log, lines) = (LogId([9; 16]), vec![line]);
        let command = Command::RollUp(RollUp { log, edge, first: sequence, last: sequence, lines });
        Stamped { at: UnixMs(u64::from(HOUR) * 3_600_000), command }
    }

    fn draw(tenant: &str, since_hour: u32) -> Draw {
        let subject = Subject::Model("llama".parse().unwrap());
        let limit = LimitId { tenant: tenant.parse().unwrap(), subject, limit: Limit::TokensPerDay };
        Draw { limit, window: HOUR / 24, since_hour, amount: 30, most: 20 }
    }

    fn commands() -> Vec<Stamped> {
        let erase = Command::Erase { tenant: "umbrella".parse().unwrap() };
        let draws = Command::Draw(vec![draw("acme", 0), draw("umbrella", HOUR)]);
        vec![
            roll_up(1, "acme", HOUR),
            roll_up(2, "umbrella", HOUR),
            roll_up(3, "acme", HOUR - 100 * 24),
            Stamped { at: UnixMs(7), command: erase },
            Stamped { at: UnixMs(8), command: draws },
        ]
    }

    async fn filled(dir: &Path) -> Machine<Ledger> {
        let machine = machine_of::<Ledger>(dir);
        let mut entries = vec![membership(0)];
        for (index, Stamped { at, command }) in (1..).zip(commands()) {
            entries.push(normal(1, index, Ledger::encode(at, &command)));
        }
        apply(&machine, entries).await.unwrap();
        machine
    }

    #[tokio::test]
    async fn format_of_the_ledger_is_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let mut text = String::new();
        for stamped in commands() {
            let bytes = Ledger::encode(stamped.at, &stamped.command);
            assert_eq!(Ledger::decode(bytes.clone()).unwrap(), stamped);
            text += &format!("entry {}\n", hex(&bytes));
        }
        let mut machine = filled(dir.path()).await;
        let snapshot = machine.build_snapshot().await.unwrap();
        text += &format!("snapshot {}\n", hex(&std::fs::read(snapshot.snapshot.path()).unwrap()));
        for record in machine.state().records() {
            text += &format!("key {}\n", hex(&Ledger::key(&record).key));
        }
        assert_golden("ledger.txt", &text);
    }

    #[test]
    fn ledger_without_months_is_readable() {
        let text = include_str!("../tests/golden/ledger-without-months.txt").trim();
        let byte = |at| u8::from_str_radix(&text[at..at + 2], 16).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("snapshot");
        std::fs::write(&path, (0..text.len()).step_by(2).map(byte).collect::<Vec<_>>()).unwrap();
        let (_, mut ledger) = snapshot::read::<Ledger>(&path).unwrap();
        assert_eq!((ledger.rows(), ledger.logs().len()), (2, 1));
        assert_eq!(ledger.head().detail.hourly_from, HOUR / 24 - 35);
        let (outcome, _) = ledger.apply(6, &roll_up(4, "acme", HOUR));
        assert_eq!(outcome, Reply::RolledUp(RolledUp::Applied { last: 4 }));
        assert_eq!(ledger.rows(), 2);
    }

    #[tokio::test]
    async fn image_and_snapshot_restore_the_ledger() {
        let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (before, copy) = {
            let mut machine = filled(dir.path()).await;
            machine.sync().unwrap();
            let snapshot = machine.build_snapshot().await.unwrap();
            let (_, copy) = snapshot::read::<Ledger>(snapshot.snapshot.path()).unwrap();
            let mut second = filled(other.path()).await;
            let more = normal(1, 6, Ledger::encode(UnixMs(0), &roll_up(4, "gone", HOUR).command));
            apply(&second, vec![more]).await.unwrap();
            let (_, file) = second.snapshots().begin().unwrap();
            std::fs::copy(snapshot.snapshot.path(), file.path()).unwrap();
            second.install_snapshot(&snapshot.meta, file).await.unwrap();
            (machine.state().clone(), copy)
        };
        assert_eq!(before.rows(), 2, "one row by hour, and an old one by day");
        assert_eq!(copy, before);
        assert_eq!(*machine_of::<Ledger>(dir.path()).state(), before);
        assert_eq!(*machine_of::<Ledger>(other.path()).state(), before, "other content was replaced");
    }

    #[test]
    fn rows_have_the_same_order_in_image_and_ledger() {
        let mut ledger = Ledger::default();
        let lines = ["b", "a", "a-b", "ab"].into_iter().flat_map(|tenant| {
            let Command::RollUp(roll_up) = roll_up(1, tenant, HOUR).command else { unreachable!() };
            let line = roll_up.lines.into_iter().next().unwrap();
            ["m", "m-2", "m2", "M"].map(|model| UsageLine { model: model.parse().unwrap(), ..line.clone() })
        });
        let lines =
            lines.flat_map(|line| [HOUR, HOUR - 1].map(|hour| UsageLine { hour, ..line.clone() })).collect();
        let (log, edge) = (LogId([9; 16]), "us-east/e1".parse().unwrap());
        let command = Command::RollUp(RollUp { log, edge, first: 1, last: 9, lines });
        let _ = ledger.apply(1, &Stamped { command, ..roll_up(1, "a", HOUR) });
        let mut keys: Vec<_> = ledger.records().filter(|record| matches!(record, Record::Row(..))).collect();
        let by_time = |record: &Record| match record {
            Record::Row(id, _) => (id.grain, id.at),
            Record::Log(_) | Record::Stock(..) | Record::Spent(_) => unreachable!(),
        };
        // The ledger is ordered by tenant first. A stable sort by time keeps the order of everything else.
        keys.sort_by_key(by_time);
        let keys: Vec<Vec<u8>> = keys.iter().map(|record| Ledger::key(record).key).collect();
        assert_eq!(keys.len(), 32);
        assert!(keys.is_sorted());
    }

    #[tokio::test]
    async fn unreadable_command_stops_the_voter() {
        let dir = tempfile::tempdir().unwrap();
        let machine = filled(dir.path()).await;
        let before = machine.state().clone();
        let intent = crate::intent::encode(&crate::sample::commands()[0].1);
        for bytes in [vec![0xff], vec![0x08, 1, 0x7a, 1, 0], intent.to_vec()] {
            let error = apply(&machine, vec![normal(1, 6, bytes.into())]).await.unwrap_err();
            assert!(error.to_string().contains("cannot apply"), "{error}");
        }
        assert_eq!(*machine.state(), before);
    }
}
