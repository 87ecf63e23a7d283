use super::*;
use proptest::prelude::*;

fn id(number: u8) -> StoredId {
    StoredId::new("us".parse().unwrap(), UnixMs(number.into()), [0; 10])
}

fn attached(file: u8, job: u8) -> Change {
    let status = Status::InProgress;
    let attachment =
        Attachment { job: id(job), description: 0, chunking: Chunking::AUTO, expires: None, status };
    Change::Attached(vec![(id(file), attachment)])
}

fn completed(file: u8, job: u8, chunks: u64) -> Change {
    Change::Ended(
        id(job),
        vec![(id(file), Status::Completed(Indexed { author: 0, chunks, bytes: 1, checksum: 0 }))],
    )
}

fn logged(changes: impl IntoIterator<Item = Change>) -> (Catalog, Vec<Entry>) {
    let mut catalog = Catalog::default();
    let mut log = Vec::new();
    for (stamp, change) in (7..).zip(changes) {
        let entry = catalog.next_entry(change, stamp);
        let json = serde_json::to_string(&entry).unwrap();
        assert!(json.starts_with(&entry.position.opening()));
        log.push(serde_json::from_str(&json).unwrap());
        catalog.follow(entry).unwrap();
    }
    (catalog, log)
}

#[test]
fn a_file_that_is_attached_twice_is_indexed_once() {
    let (catalog, _) = logged([attached(1, 10), attached(1, 11), completed(1, 11, 3), completed(1, 10, 5)]);
    assert_eq!((catalog.chunks, &catalog.files[&id(1)].job), (5, &id(10)));
    assert_eq!(Vec::from_iter(catalog.removed), [AttachmentId { file: id(1), job: id(11) }]);
}

#[test]
fn a_file_that_is_removed_while_it_is_indexed_stays_removed() {
    let changes = [attached(1, 10), Change::Removed(vec![id(1)]), attached(1, 11), completed(1, 10, 5)];
    assert_eq!(logged(changes).0.indexed().count(), 0);
}

#[test]
fn a_file_beyond_the_last_chunk_fails_and_can_be_attached_again() {
    let full = [attached(1, 10), completed(1, 10, CHUNKS_MAX), attached(2, 10), completed(2, 10, 1)];
    assert_eq!(logged(full.clone()).0.files[&id(2)].status, Status::Failed(Failure::TooManyChunks));
    let again = [Change::Removed(vec![id(1)]), attached(2, 11), completed(2, 11, 1)];
    assert_eq!(logged(full.into_iter().chain(again)).0.chunks, 1);
}

#[test]
fn a_file_that_no_job_ends_fails_after_a_day() {
    let attachment = &logged([attached(1, 0)]).0.files[&id(1)];
    let statuses = [23, 24].map(|hours| attachment.status_at(UnixMs(0) + Duration::from_hours(hours)));
    assert_eq!(statuses, [Status::InProgress, Status::Failed(Failure::Overdue)]);
}

#[test]
fn an_entry_of_another_history_is_rejected() {
    let (mut catalog, log) = logged([attached(1, 10)]);
    let other = Catalog { position: Position { stamp: 99, number: 1 }, ..Catalog::default() };
    assert_eq!(catalog.follow(other.next_entry(attached(2, 10), 5)), Err(BrokenLog(2)));
    assert_eq!(catalog.follow(log[0].clone()), Err(BrokenLog(1)));
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        (0..9u8, 10..13u8).prop_map(|(file, job)| attached(file, job)),
        (0..9u8, 10..13u8, 1..90_000u64).prop_map(|(file, job, chunks)| completed(file, job, chunks)),
        (0..9u8).prop_map(|file| Change::Removed(vec![id(file)])),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn a_reader_arrives_at_the_same_catalog_from_any_entry(
        changes in prop::collection::vec(change(), 600),
        known in 0..600usize,
    ) {
        let (latest, log) = logged(changes.clone());
        let (mut reader, _) = logged(changes[..known].to_vec());
        let numbers = reader.numbers_until(600);
        prop_assert!(numbers.clone().count() as u64 <= WHOLE_EACH);
        for number in numbers {
            reader.follow(log[number as usize - 1].clone()).unwrap();
        }
        prop_assert_eq!(&reader, &latest);
        prop_assert_eq!(latest.chunks, latest.indexed().map(|(.., it)| it.chunks).sum::<u64>());
        prop_assert!(latest.chunks <= CHUNKS_MAX);
    }
}
