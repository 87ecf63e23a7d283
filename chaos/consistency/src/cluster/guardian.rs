//! Restores the normal state if this process is killed: ends all voters, also those that are paused, and removes what
//! they leave outside of their folders.
//!
//! The guardian is a shell that waits for the end of its standard input, which this process holds open. The voters are in
//! the shell's process group, so it needs no list of them.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

pub(super) struct Guardian(Child);

impl Guardian {
    /// `home` contains a folder for each voter.
    pub(super) fn start(home: &Path) -> std::io::Result<Self> {
        let mut shell = Command::new("sh");
        shell.args(["-c", SCRIPT, "guardian"]).arg(home).process_group(0);
        shell.stdin(Stdio::piped()).stderr(Stdio::null()).spawn().map(Self)
    }

    /// The process group of all voters.
    pub(super) fn group(&self) -> i32 {
        self.0.id().cast_signed()
    }
}

impl Drop for Guardian {
    fn drop(&mut self) {
        // If it has ended already, so have all voters.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// What libfaketime leaves behind when its process is killed.
pub(super) fn leftovers(process: u32) -> [PathBuf; 2] {
    ["faketime_shm_", "sem.faketime_sem_"].map(|name| PathBuf::from(format!("/dev/shm/{name}{process}")))
}

const SCRIPT: &str = r#"
read -r _
for voter in "$1"/voter-*; do
    umount -l "$voter/disk/files"
    process=$(cat "$voter/pid") && rm -f "/dev/shm/faketime_shm_$process" "/dev/shm/sem.faketime_sem_$process"
done
kill -KILL 0
"#;
