//! The handle through which the agent and `rhumb doctor` see GPUs.

use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use crate::inventory::Inventory;
use crate::{Reading, child};

/// Cheap to clone. Watching ends when the last clone is dropped.
#[derive(Clone)]
pub struct Gpus {
    /// Never locked during a call into the driver.
    inventory: Arc<Mutex<Inventory>>,
    program: PathBuf,
}

impl Gpus {
    /// Starts watching NVML, and waits up to 10 seconds for the first reading. `program` is the rhumb binary.
    pub async fn watch(program: PathBuf) -> Self {
        let gpus = Self { inventory: Arc::default(), program };
        gpus.start().await;
        tokio::spawn(repeat_failed_tests(Arc::downgrade(&gpus.inventory), gpus.program.clone()));
        gpus
    }

    /// Never blocks, even while an NVML call hangs.
    pub fn reading(&self) -> Reading {
        self.inventory.lock().reading()
    }

    /// Runs `<program> gpu-test <uuid>`, which is killed after a minute or when this future is dropped.
    ///
    /// A failure becomes the GPU's fault, and the test is repeated every minute until it passes. It needs a few hundred
    /// MiB for its context, so it can fail on a GPU that an engine has filled.
    pub async fn test(&self, uuid: &str) -> Result<(), String> {
        let turn = self.inventory.lock().turn(uuid).ok_or_else(|| format!("no GPU has the UUID {uuid}"))?;
        let result = child::run(&self.program, uuid, turn).await;
        self.inventory.lock().tested(uuid, &result);
        result
    }

    #[cfg(feature = "nvidia")]
    async fn start(&self) {
        /// Without persistence mode, NVML first initializes each GPU, which takes about a second.
        const FIRST_READING: Duration = Duration::from_secs(10);

        self.inventory.lock().failed("NVML has not listed the GPUs yet".to_owned());
        match crate::nvml::spawn(Arc::downgrade(&self.inventory)) {
            Ok(first_reading) => drop(tokio::time::timeout(FIRST_READING, first_reading).await),
            Err(error) => self.inventory.lock().failed(format!("cannot start a thread for NVML: {error}")),
        }
    }

    #[cfg(not(feature = "nvidia"))]
    async fn start(&self) {
        if std::path::Path::new("/dev/nvidiactl").exists() {
            let problem = "this host has an NVIDIA driver, but this build of Rhumb lacks the feature `gpu`";
            self.inventory.lock().failed(problem.to_owned());
        }
    }
}

/// A GPU with a fault gets no replica, so nothing else would test it again.
async fn repeat_failed_tests(inventory: Weak<Mutex<Inventory>>, program: PathBuf) {
    loop {
        tokio::time::sleep(RETEST).await;
        let Some(inventory) = inventory.upgrade() else { return };
        let gpus = Gpus { inventory, program: program.clone() };
        let awaiting = gpus.inventory.lock().awaiting_test();
        for uuid in awaiting {
            // The inventory has recorded and logged the result.
            let _ = gpus.test(&uuid).await;
        }
    }
}

const RETEST: Duration = Duration::from_secs(60);
