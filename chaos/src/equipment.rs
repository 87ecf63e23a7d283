//! What must be in place before processes start, so that faults can reach their clocks, disks and resolvers.

use anyhow::{Context, bail};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Nothing by default: processes then run exactly as in production.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Equipment {
    /// The wall clock of each process can be moved, with libfaketime.
    pub clocks: bool,
    /// The disk of each process can fail, with `disk.c`.
    pub disks: bool,
    /// Its lookups of host names can fail, with `resolver.c`.
    pub resolvers: bool,
}

/// Libraries to load into each process.
#[derive(Debug, Default)]
pub struct Libraries {
    pub clock: Option<PathBuf>,
    pub disk: Option<PathBuf>,
    pub resolver: Option<PathBuf>,
}

impl Libraries {
    pub fn prepare(equipment: Equipment, home: &Path) -> anyhow::Result<Self> {
        let clock = if equipment.clocks {
            Some(libfaketime().context("libfaketime is missing; install the package `faketime`")?)
        } else {
            None
        };
        let disk = equipment.disks.then(|| compile(home, "disk", include_str!("disk.c"))).transpose()?;
        let resolver = equipment.resolvers.then(|| compile(home, "resolver", include_str!("resolver.c")));
        Ok(Self { clock, disk, resolver: resolver.transpose()? })
    }
}

/// Removes what libfaketime leaves behind when its process is killed.
pub fn remove_leftovers(pid: u32) {
    for name in ["faketime_shm_", "sem.faketime_sem_"] {
        let _ = std::fs::remove_file(format!("/dev/shm/{name}{pid}"));
    }
}

/// Where Debian and others install it.
pub fn libfaketime() -> Option<PathBuf> {
    let directories = std::fs::read_dir("/usr/lib").into_iter().flatten().flatten().map(|entry| entry.path());
    let directories = directories.chain(["/usr/lib", "/usr/lib64"].map(PathBuf::from));
    directories.map(|directory| directory.join("faketime/libfaketime.so.1")).find(|library| library.exists())
}

pub fn has_compiler() -> bool {
    Command::new("cc").arg("--version").output().is_ok_and(|output| output.status.success())
}

fn compile(home: &Path, name: &str, text: &str) -> anyhow::Result<PathBuf> {
    let (source, library) = (home.join(format!("{name}.c")), home.join(format!("{name}.so")));
    std::fs::write(&source, text)?;
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-O2", "-o"]).arg(&library).arg(&source).arg("-ldl");
    let output = compiler.output().context("cannot run `cc`; install a C compiler")?;
    if !output.status.success() {
        bail!("cc cannot compile {}:\n{}", source.display(), String::from_utf8_lossy(&output.stderr));
    }
    Ok(library)
}
