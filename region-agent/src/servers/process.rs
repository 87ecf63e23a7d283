//! Starts a stock engine so that none of its processes outlives it or the agent. A worker that was left behind would
//! keep its accelerator's memory, and the next start would fail.

use super::ports::free_port;
use super::variables::OwnVariables;
use crate::gpus::Devices;
use crate::processes::{Process, Processes, Purpose};
use crate::replicas::launch::{self, LOG_MAX};
use std::ffi::{OsStr, OsString};
use std::io::{self, Read, Seek, SeekFrom};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use tokio::process::Command;
use types::access::Digest;
use types::engine::demands::Flags;
use types::intent::Launch;
use types::{Engine, NodeName};

/// `command` is the program and its first arguments.
pub(super) fn start(
    processes: &Arc<Processes>,
    name: &NodeName,
    command: &[String],
    (launch, own): (&Launch, &OwnVariables),
    Devices { uuids, variables, arguments }: Devices,
    ip: IpAddr,
    log: &Path,
) -> io::Result<Process> {
    let settings = Digest::from_content(proto::json::text(&(command, &launch.args, &launch.env)).as_bytes());
    let purpose = Purpose::Server { name: name.clone(), settings };
    if let Some(adopted) = processes.adopt(&purpose) {
        return Ok(adopted);
    }
    let (program, first) = command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    // It leads the engine's process group, and kills the group when its standard input closes. So that also happens if
    // this agent is killed.
    let guard = Command::new("/bin/sh")
        // Some engines signal their whole group when they stop.
        .args(["-c", "trap '' HUP INT QUIT TERM; read _; kill -KILL 0"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()?;
    let group = guard.id().and_then(|id| id.try_into().ok()).ok_or(io::ErrorKind::NotFound)?;
    let address = SocketAddr::new(ip, free_port(ip)?);
    let path = std::env::var_os("PATH").unwrap_or_default();
    let flags = [first, &launch.args].concat();
    let resume_flag = installed_release(launch.engine, program.as_ref(), &path)
        .and_then(|release| launch.engine.demands().resume_flag(&release, Flags(&flags)))
        .filter(|_| stock::derender::suits_parser(Flags(&flags)));
    let mut engine = launch::command(program, log, name);
    engine
        .args(first)
        .args(&launch.args)
        .args(["--host", &ip.to_string(), "--port", &address.port().to_string()])
        .args(launch.engine.demands().metrics_flag.filter(|flag| !Flags(&launch.args).has(&[flag])))
        .args(resume_flag)
        .args(arguments)
        .envs(inherited_variables(program.as_ref()))
        .envs(own.all.iter().cloned())
        .envs(&launch.env)
        .stdin(Stdio::null())
        .process_group(group);
    set_devices(&mut engine, variables);
    Ok(processes.add(purpose, address, engine.spawn()?, Some(guard), uuids))
}

/// The variables of the agent that are meant for an engine or a job with this program.
pub(crate) fn inherited_variables(program: &Path) -> Vec<(OsString, OsString)> {
    let is_inherited = |name: &str| INHERITED.iter().any(|start| name.to_uppercase().starts_with(start));
    let path = std::env::var_os("PATH").map(|path| ("PATH".into(), search_path(program, &path)));
    std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_inherited)).chain(path).collect()
}

pub(crate) fn set_devices(command: &mut Command, variables: Vec<(&str, Option<String>)>) {
    for (name, value) in variables {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
}

/// vLLM and SGLang install tools such as `ninja` beside their program, and look for them in `PATH`. So `inherited` gains
/// the program's directory, as if its virtual environment were activated, and that of its target if it is a link.
fn search_path(program: &Path, inherited: &OsStr) -> OsString {
    let known: Vec<_> =
        std::env::split_paths(inherited).filter(|directory| directory != Path::new("")).collect();
    let file = find(program, inherited);
    let target = file.as_ref().and_then(|file| file.canonicalize().ok());
    let directory = |file: Option<PathBuf>| Some(file?.parent()?.to_owned());
    let mut all: Vec<_> = [file, target].into_iter().filter_map(directory).collect();
    all.dedup();
    // A known directory keeps its place. Otherwise `/usr/bin/env` would change which programs are found.
    all.retain(|directory| !known.contains(directory));
    std::env::join_paths(all.iter().chain(&known)).unwrap_or_else(|_| inherited.to_owned())
}

fn find(program: &Path, path: &OsStr) -> Option<PathBuf> {
    if program.components().count() > 1 {
        return std::path::absolute(program).ok();
    }
    let directories = std::env::split_paths(path).filter(|directory| directory != Path::new(""));
    directories.map(|directory| directory.join(program)).find(|file| file.is_file())
}

/// The release of the Python package whose own script `program` is. Asking the program would take as long as a start.
fn installed_release(engine: Engine, program: &Path, path: &OsStr) -> Option<String> {
    let script = find(program, path)?.canonicalize().ok()?;
    if script.file_name()? != engine.as_str() {
        return None;
    }
    let entries = |directory: PathBuf| std::fs::read_dir(directory).into_iter().flatten().flatten();
    let pythons = entries(script.parent()?.parent()?.join("lib"));
    let sites =
        pythons.flat_map(|python| ["site-packages", "dist-packages"].map(|name| python.path().join(name)));
    let mut releases = sites.flat_map(entries).filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        let (package, release) = name.strip_suffix(".dist-info")?.split_once('-')?;
        (package == engine.as_str()).then(|| release.to_owned())
    });
    let release = releases.next()?;
    releases.all(|other| other == release).then_some(release)
}

/// Stock engines log each request, probes included. The engine appends, so it goes on at the new end.
pub(crate) async fn bound_log(log: &Path) -> io::Result<()> {
    if tokio::fs::metadata(log).await?.len() > LOG_MAX {
        // If the disk is full, making room matters more than the copy.
        let _ = tokio::fs::copy(log, log.with_extension("log.1")).await;
        tokio::fs::File::options().write(true).open(log).await?.set_len(0).await?;
    }
    Ok(())
}

/// The end of what an engine has logged since its last start. Empty if that cannot be read.
pub(super) fn last_words(log: &Path, name: &NodeName) -> String {
    let read = |mut file: std::fs::File| {
        let mut tail = Vec::new();
        file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(LAST_WORDS_BYTES)))?;
        file.take(LAST_WORDS_BYTES).read_to_end(&mut tail).map(|_| tail)
    };
    let tail = std::fs::File::open(log).and_then(read).unwrap_or_default();
    String::from_utf8_lossy(&tail).rsplit(&launch::log_heading(name)).next().unwrap_or_default().to_owned()
}

/// Enough for the stack traces of eight workers.
const LAST_WORDS_BYTES: u64 = 256 << 10;
/// Variables of the agent that begin like this are meant for engines: accelerators, their networks, downloads and caches.
const INHERITED: &[&str] = &[
    "CUDA_",
    "NVIDIA_",
    "NCCL_",
    "GLOO_",
    "FI_",
    "OFI_NCCL_",
    "UCX_",
    "NVSHMEM_",
    "FLASHINFER_",
    "ROCR_",
    "HIP_",
    "HSA_",
    "RCCL_",
    "TPU_",
    "LIBTPU_",
    "JAX_",
    "NEURON_",
    "HABANA_",
    "PT_HPU_",
    "GC_KERNEL_PATH",
    "OMP_",
    "TORCH",
    "PYTORCH_",
    "TRITON_",
    "VLLM_",
    "SGLANG_",
    "LLAMA_",
    "GGML_",
    "HF_",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "SSL_CERT_",
    "REQUESTS_CA_BUNDLE",
    "XDG_CACHE_HOME",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_release_is_known_only_for_the_script_of_one_installed_package() {
        let root = tempfile::tempdir().unwrap();
        let bin = root.path().join("bin");
        std::fs::create_dir(&bin).unwrap();
        ["vllm", "wrapper"].into_iter().try_for_each(|name| std::fs::write(bin.join(name), "")).unwrap();
        let install = |name| std::fs::create_dir_all(root.path().join("lib").join(name)).unwrap();
        let release = |program: &str| installed_release(Engine::Vllm, program.as_ref(), bin.as_ref());
        install("python3.12/site-packages/vllm_plugin-1.0.dist-info");
        assert_eq!(release("vllm"), None);
        install("python3.12/site-packages/vllm-0.32.0.dist-info");
        assert_eq!([release("vllm"), release("wrapper")], [Some("0.32.0".to_owned()), None]);
        install("python3.10/dist-packages/vllm-0.11.0.dist-info");
        assert_eq!(release("vllm"), None);
    }

    #[test]
    fn an_engine_finds_the_tools_beside_its_program() {
        let root = tempfile::tempdir().unwrap();
        let [own, links] = ["venv", "links"].map(|name| root.path().canonicalize().unwrap().join(name));
        [&own, &links].into_iter().try_for_each(std::fs::create_dir).unwrap();
        std::fs::write(own.join("vllm"), "").unwrap();
        std::os::unix::fs::symlink(own.join("vllm"), links.join("vllm")).unwrap();
        let (own, links) = (own.display(), links.display());
        for (program, inherited, expected) in [
            (format!("{own}/vllm"), "/bin".to_owned(), format!("{own}:/bin")),
            (format!("{own}/vllm"), format!("/bin:{own}"), format!("/bin:{own}")),
            (format!("{links}/vllm"), "/bin".to_owned(), format!("{links}:{own}:/bin")),
            ("vllm".to_owned(), format!("/bin:{links}"), format!("{own}:/bin:{links}")),
        ] {
            assert_eq!(search_path(program.as_ref(), inherited.as_ref()), *expected, "{program}");
        }
    }
}
