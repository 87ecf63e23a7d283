//! The thread that calls NVML: it samples each GPU once a second, and waits for XIDs in between.

mod events;
mod sample;

use std::convert::Infallible;
use std::sync::Weak;
use std::time::{Duration, Instant};
use std::{io, thread};

use nvml_wrapper::Nvml;
use nvml_wrapper::error::NvmlError;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use self::events::Events;
use crate::inventory::{GPUS_MAX, Inventory, Sample};

/// The receiver wakes when the inventory has its first reading, good or bad.
pub fn spawn(inventory: Weak<Mutex<Inventory>>) -> io::Result<oneshot::Receiver<()>> {
    let (sender, receiver) = oneshot::channel();
    let watcher = Watcher { inventory, first_reading: Some(sender) };
    thread::Builder::new().name("nvml".to_owned()).spawn(move || watcher.run())?;
    Ok(receiver)
}

struct Watcher {
    inventory: Weak<Mutex<Inventory>>,
    first_reading: Option<oneshot::Sender<()>>,
}

enum Stop {
    /// The last handle was dropped.
    Unwatched,
    Failed(NvmlError),
}

impl Watcher {
    fn run(mut self) {
        while let Err(Stop::Failed(error)) = self.watch() {
            let (told, pause) = if is_not_installed(&error) {
                (self.tell(Inventory::has_no_library), RETRY_WITHOUT_LIBRARY)
            } else {
                (self.tell(|inventory| inventory.failed(explain(&error))), RETRY)
            };
            if told.is_err() {
                return;
            }
            self.first_reading = None;
            thread::sleep(pause);
        }
    }

    /// Returning unloads the library, so that the next attempt finds a driver that was upgraded meanwhile.
    fn watch(&mut self) -> Result<Infallible, Stop> {
        self.tell(Inventory::calling)?;
        let nvml = Nvml::init().map_err(Stop::Failed)?;
        let mut events = Events::new(&nvml);
        loop {
            let samples = self.sample_all(&nvml, &mut events)?;
            self.tell(|inventory| inventory.sampled(samples))?;
            self.first_reading = None;

            let next_sample = Instant::now() + PERIOD;
            while let Some(left) = next_sample.checked_duration_since(Instant::now()) {
                self.tell(Inventory::calling)?;
                if let Some((uuid, xid)) = events.wait(left) {
                    self.tell(|inventory| inventory.xid(uuid, xid))?;
                }
            }
        }
    }

    fn sample_all<'a>(&self, nvml: &'a Nvml, events: &mut Events<'a>) -> Result<Vec<Sample>, Stop> {
        let mut samples = Vec::new();
        for index in 0..nvml.device_count().map_err(Stop::Failed)?.min(GPUS_MAX) {
            self.tell(Inventory::calling)?;
            match sample::identify(nvml, index) {
                Ok((device, uuid)) => {
                    samples.push(sample::take(&device, index, uuid.clone()));
                    events.add(device, uuid);
                }
                // The count includes GPUs that a cgroup keeps from this process.
                Err(NvmlError::NoPermission) => {}
                Err(
                    error @ (NvmlError::Uninitialized
                    | NvmlError::DriverNotLoaded
                    | NvmlError::LibRmVersionMismatch),
                ) => return Err(Stop::Failed(error)),
                Err(error) => samples.push(Sample::Unreadable { index, error: error.to_string() }),
            }
        }
        Ok(samples)
    }

    fn tell(&self, change: impl FnOnce(&mut Inventory)) -> Result<(), Stop> {
        change(&mut self.inventory.upgrade().ok_or(Stop::Unwatched)?.lock());
        Ok(())
    }
}

/// Only the loader's words tell a missing library from one that is damaged or lacks a dependency.
fn is_not_installed(error: &NvmlError) -> bool {
    let NvmlError::LibloadingError(error) = error else { return false };
    let words = error.to_string();
    words.starts_with("libnvidia-ml.so.1:") && words.contains("No such file")
}

fn explain(error: &NvmlError) -> String {
    match error {
        NvmlError::LibRmVersionMismatch => {
            "NVML reports a driver/library version mismatch; reboot the host to load the new driver"
                .to_owned()
        }
        NvmlError::DriverNotLoaded => {
            "the NVIDIA driver is not loaded; run `nvidia-modprobe` as root".to_owned()
        }
        NvmlError::NoPermission | NvmlError::OperatingSystem => {
            "NVML may not open /dev/nvidiactl; check its permissions and the unit's DeviceAllow".to_owned()
        }
        error => format!("NVML failed: {error}; check that `nvidia-smi` works"),
    }
}

const PERIOD: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_secs(2);
/// A new cloud instance may install its driver after the agent has started.
const RETRY_WITHOUT_LIBRARY: Duration = Duration::from_secs(30);
