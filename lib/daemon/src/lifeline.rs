//! Exits when the process that started it is gone.

use std::io::Read;
use tracing::info;

/// Set to [`STDIN`] by a parent that holds the other end of our standard input and never writes to it.
pub const VARIABLE: &str = "RHUMB_LIFELINE";
pub const STDIN: &str = "stdin";

/// Watches standard input on its own thread, so that a busy runtime cannot keep the process alive.
pub fn watch() -> std::io::Result<()> {
    if std::env::var_os(VARIABLE).is_none_or(|value| value != STDIN) {
        return Ok(());
    }
    std::thread::Builder::new().name("lifeline".to_owned()).spawn(|| {
        let mut stdin = std::io::stdin().lock();
        let mut ignored = [0; 256];
        loop {
            match stdin.read(&mut ignored) {
                Ok(0) | Err(_) => break,
                Ok(_) => {}
            }
        }
        info!("parent process is gone; stopping");
        // Immediately: an orphan must not spend time on a graceful shutdown.
        std::process::exit(0);
    })?;
    Ok(())
}
