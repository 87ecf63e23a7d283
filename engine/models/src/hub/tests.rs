mod server;

use super::*;
use crate::tiny;
use server::{BIG, COMMIT, Server, hex};
use std::path::Path;
use std::time::Duration;

async fn fetched(name: &str, server: &Server, cache: &Path) -> Result<PathBuf, DownloadError> {
    let model = name.parse().unwrap();
    fetch(&model, &server.settings(cache), &mut |_| ()).await.map(|(directory, _)| directory)
}

fn blobs(cache: &Path) -> PathBuf {
    cache.join(".cache/huggingface/hub/models--owner--tiny/blobs")
}

/// The large file while it is being downloaded.
fn part(cache: &Path) -> PathBuf {
    let (_, big) = tiny::files().into_iter().find(|(name, _)| *name == BIG).unwrap();
    let etag = hex(ring::digest::digest(&ring::digest::SHA256, &big).as_ref());
    blobs(cache).join(format!("{etag}.incomplete"))
}

#[tokio::test]
async fn a_model_is_downloaded_once() {
    let (server, here) = (Server::start(tiny::files()), tempfile::tempdir().unwrap());
    let directory = fetched("owner/tiny", &server, here.path()).await.unwrap();
    for (name, content) in tiny::files() {
        assert_eq!(std::fs::read(directory.join(name)).unwrap(), content, "{name}");
    }
    assert!(
        directory.ends_with(Path::new("models--owner--tiny/snapshots").join(COMMIT)),
        "{}",
        directory.display()
    );
    let asked = std::mem::take(&mut server.hub().log);
    for (request, _, token) in &asked {
        assert_eq!(token.is_some(), !request.contains("/storage"), "{request}: only the hub gets the token");
    }
    assert!(
        !asked[1..].iter().any(|(request, ..)| request.contains("/main/")),
        "all files are of one commit"
    );

    assert_eq!(fetched("owner/tiny", &server, here.path()).await.unwrap(), directory);
    assert_eq!(fetched(&format!("owner/tiny@{COMMIT}"), &server, here.path()).await.unwrap(), directory);
    assert_eq!(server.hub().requests(), Vec::<&str>::new());
    fetched("owner/tiny@main", &server, here.path()).await.unwrap();
    assert_eq!(
        server.hub().requests(),
        ["HEAD /owner/tiny/resolve/main/config.json"],
        "a branch may have moved"
    );
}

#[tokio::test]
async fn an_embedder_comes_with_its_pooling_and_an_old_bert_with_its_vocabulary() {
    for (variant, own) in [("embedder", "1_Pooling/config.json"), ("bert", "vocab.txt")] {
        let local = Path::new(env!("CARGO_MANIFEST_DIR")).join("../model/variants").join(variant);
        let manifest = |directory: &Path| directory::manifest(directory, &Digests::below(None)).unwrap();
        let file = |name: String| (&*name.clone().leak(), std::fs::read(local.join(name)).unwrap());
        let server = Server::start(manifest(&local).files.into_keys().map(file).collect());
        let here = tempfile::tempdir().unwrap();
        let found = manifest(&fetched("owner/tiny", &server, here.path()).await.unwrap());
        assert!(found == manifest(&local) && found.files.contains_key(own), "{found:?}");
        server.hub().log.clear();
        fetched("owner/tiny", &server, here.path()).await.unwrap();
        assert_eq!(server.hub().requests(), Vec::<&str>::new());
    }
}

#[tokio::test]
async fn downloads_of_other_clients_work_offline() {
    let here = tempfile::tempdir().unwrap();
    let cache = blobs(here.path()).parent().unwrap().to_owned();
    tiny::write(&cache.join("snapshots").join(COMMIT));
    std::fs::create_dir_all(cache.join("refs")).unwrap();
    std::fs::write(cache.join("refs/main"), COMMIT).unwrap();
    let settings = Settings { is_offline: true, ..Server::start(Vec::new()).settings(here.path()) };
    for name in ["owner/tiny", "owner/tiny@main"] {
        let (_, pinned) = fetch(&name.parse().unwrap(), &settings, &mut |_| ()).await.unwrap();
        assert_eq!(pinned.to_string(), format!("owner/tiny@{COMMIT}"));
    }
    let other = fetch(&"owner/other".parse().unwrap(), &settings, &mut |_| ()).await;
    assert!(matches!(other, Err(DownloadError::Hub(HubError::Offline { .. }))));
}

#[tokio::test]
async fn an_interrupted_download_continues() {
    let (server, here) = (Server::start(tiny::files()), tempfile::tempdir().unwrap());
    server.hub().cut = Some(150);
    fetched("owner/tiny", &server, here.path()).await.unwrap();
    let ranges: Vec<Option<String>> = {
        let hub = server.hub();
        let storage = hub.log.iter().filter(|(request, ..)| request.contains("/storage"));
        storage.map(|(_, range, _)| range.clone()).collect()
    };
    let from = |first: usize| Some(format!("bytes={first}-{}", tiny::files().pop().unwrap().1.len() - 1));
    assert_eq!(ranges, [from(0), from(150), from(300)]);

    // An attempt without any progress gives up, and the next command continues.
    let here = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(blobs(here.path())).unwrap();
    std::fs::write(part(here.path()), &tiny::files().pop().unwrap().1[..100]).unwrap();
    server.hub().cut = Some(0);
    let error = fetched("owner/tiny", &server, here.path()).await.unwrap_err();
    assert!(matches!(error, DownloadError::BrokeOff { done: 100, .. }), "{error}");
    server.hub().cut = None;
    server.hub().log.clear();
    fetched("owner/tiny", &server, here.path()).await.unwrap();
    assert!(server.hub().log.iter().any(|(_, range, _)| *range == from(100)));
}

#[tokio::test]
async fn a_stalled_download_continues() {
    let (server, here) = (Server::start(tiny::files()), tempfile::tempdir().unwrap());
    server.hub().cut = Some(300);
    server.hub().stalls = true;
    let settings = Settings { silence_max: Duration::from_secs(1), ..server.settings(here.path()) };
    let (directory, _) = fetch(&"owner/tiny".parse().unwrap(), &settings, &mut |_| ()).await.unwrap();
    assert_eq!(std::fs::read(directory.join(BIG)).unwrap(), tiny::files().pop().unwrap().1);
}

#[tokio::test]
async fn a_mirror_that_ignores_ranges_sends_the_file_again() {
    let (server, here) = (Server::start(tiny::files()), tempfile::tempdir().unwrap());
    server.hub().ignores_ranges = true;
    server.hub().cut = Some(150);
    let error = fetched("owner/tiny", &server, here.path()).await.unwrap_err().to_string();
    assert!(error.contains("ignores ranges"), "{error}");
    assert_eq!(part(here.path()).metadata().unwrap().len(), 150);
    server.hub().cut = None;
    let directory = fetched("owner/tiny", &server, here.path()).await.unwrap();
    assert_eq!(std::fs::read(directory.join(BIG)).unwrap(), tiny::files().pop().unwrap().1);
}

#[tokio::test]
async fn only_content_with_the_right_digest_gets_into_the_cache() {
    let (server, here) = (Server::start(tiny::files()), tempfile::tempdir().unwrap());
    // The rest of an earlier attempt may be anything.
    std::fs::create_dir_all(blobs(here.path())).unwrap();
    std::fs::write(part(here.path()), [7; 100]).unwrap();
    fetched("owner/tiny", &server, here.path()).await.unwrap();

    let length = tiny::files().pop().unwrap().1.len();
    for (storage, expected) in
        [(vec![7; length], "is damaged"), (vec![7; length + 1], &format!("bytes instead of {length}"))]
    {
        let here = tempfile::tempdir().unwrap();
        server.hub().storage = Some(storage);
        let error = fetched("owner/tiny", &server, here.path()).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        let snapshot = blobs(here.path()).with_file_name("snapshots").join(COMMIT);
        assert!(snapshot.join("config.json").exists() && !snapshot.join(BIG).exists());
    }
    server.hub().storage = None;
    server.hub().commit = Some("89abcdef0123456789abcdef0123456789abcdef");
    let here = tempfile::tempdir().unwrap();
    let error = fetched("owner/tiny", &server, here.path()).await.unwrap_err();
    assert!(matches!(error, DownloadError::Hub(HubError::Changed { .. })), "{error}");
}

#[tokio::test]
async fn damage_in_the_cache_is_found() {
    let (server, here) = (Server::start(tiny::files()), tempfile::tempdir().unwrap());
    let source = crate::Source::Hub("owner/tiny".parse().unwrap());
    let settings = server.settings(here.path());
    let found = crate::find(&source, crate::Wanted::Current, &settings, &mut |_| ()).await.unwrap();
    assert_eq!((found.name.as_str(), found.manifest.files.len()), ("owner/tiny", 4));
    let big = found.directory.join(BIG).canonicalize().unwrap();
    let mut content = std::fs::read(&big).unwrap();
    *content.last_mut().unwrap() ^= 1;
    std::fs::write(&big, content).unwrap();
    let error =
        crate::find(&source, crate::Wanted::Current, &settings, &mut |_| ()).await.unwrap_err().to_string();
    assert!(error.contains("is damaged"), "{error}");
    // The error tells the user to remove it.
    std::fs::remove_file(&big).unwrap();
    crate::find(&source, crate::Wanted::Current, &settings, &mut |_| ()).await.unwrap();
}

#[tokio::test]
async fn unsupported_models_are_refused_before_their_weights_are_downloaded() {
    let mut files = tiny::files();
    files[0].1 = br#"{"model_type":"gemma3"}"#.to_vec();
    let (server, here) = (Server::start(files), tempfile::tempdir().unwrap());
    let error = fetched("owner/tiny", &server, here.path()).await.unwrap_err();
    let cause = std::error::Error::source(&error).unwrap().to_string();
    assert!(
        matches!(error, DownloadError::Unsupported { .. }) && cause.contains("gemma3"),
        "{error}: {cause}"
    );
    assert!(!server.hub().requests().iter().any(|request| request.contains(BIG)));
}

#[tokio::test]
async fn errors_name_the_cause_and_what_to_do() {
    let (server, here) = (Server::start(tiny::files()), tempfile::tempdir().unwrap());
    for (refusal, expected) in [
        ((401, ""), "no model owner/tiny"),
        ((404, "RepoNotFound"), "no model owner/tiny"),
        ((401, "GatedRepo"), "accept it at http"),
        ((403, "GatedRepo"), "accept it at http"),
        ((404, "RevisionNotFound"), "has no revision main"),
        ((404, "EntryNotFound"), "has no config.json"),
        ((403, ""), "check the name"),
        ((503, ""), "try again later"),
        ((200, ""), "does not respond like Hugging Face"),
    ] {
        server.hub().refusal = Some(refusal);
        let error = fetched("owner/tiny", &server, here.path()).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{refusal:?}: {error}");
    }
    let nowhere = Settings { endpoint: "http://127.0.0.1:1".to_owned(), ..server.settings(here.path()) };
    let error = fetch(&"owner/tiny".parse().unwrap(), &nowhere, &mut |_| ()).await.unwrap_err().to_string();
    assert!(error.contains("cannot reach 127.0.0.1:1 (Connection refused"), "{error}");
}

#[tokio::test]
async fn a_full_disk_is_noticed_before_and_during_the_download() {
    let (server, here) = (Server::start(tiny::files()), tempfile::tempdir().unwrap());
    server.hub().size = Some(1 << 60);
    let error = fetched("owner/tiny", &server, here.path()).await.unwrap_err();
    assert!(matches!(error, DownloadError::NoRoom { needed, .. } if needed == 1 << 60), "{error}");
    assert!(!server.hub().requests().iter().any(|request| request.contains("/storage")));

    let cache = Cache::for_model(here.path(), "owner/tiny");
    let full = cache.storage(PathBuf::new(), std::io::ErrorKind::StorageFull.into());
    assert!(matches!(full, DownloadError::Full { .. }), "{full}");
}
