//! The gauges of each GPU. One that a card does not support is left out, and not 0.

use gpu::{Gpu, Reading};
use prometheus::{GaugeVec, IntGauge, Opts, Registry};

type Gauge = (&'static str, &'static str, fn(&Gpu) -> Option<f64>);

const GAUGES: [Gauge; 9] = [
    ("memory_bytes", "Memory of the GPU.", |gpu| Some(f64::from(gpu.memory_mib) * MIB)),
    ("memory_used_bytes", "Memory in use, by any process.", |gpu| {
        Some(f64::from(gpu.memory_used_mib?) * MIB)
    }),
    ("utilization_ratio", "Part of the time in which a kernel ran.", |gpu| {
        Some(f64::from(gpu.utilization_percent?) / 100.0)
    }),
    ("temperature_celsius", "Temperature of the GPU.", |gpu| Some(gpu.temperature_celsius?.into())),
    ("ecc_errors", "Uncorrected ECC errors since the last reset.", |gpu| Some(gpu.ecc_errors? as f64)),
    ("remapped_rows", "Memory rows that were remapped.", |gpu| Some(gpu.remapped_rows? as f64)),
    ("throttled", "1 while the hardware slows itself down.", |gpu| Some(gpu.is_throttled?.into())),
    ("last_xid", "The latest XID error, even a harmless one.", |gpu| Some(gpu.last_xid? as f64)),
    ("faulty", "1 while the GPU gets no replica because of a fault.", |gpu| Some(gpu.fault.is_some().into())),
];

/// A new registry each time, so that no value outlives its reading.
pub(super) fn registry(reading: &Reading) -> prometheus::Result<Registry> {
    let registry = Registry::new();
    for (name, help, read) in GAUGES {
        let gauges =
            GaugeVec::new(Opts::new(format!("rhumb_agent_gpu_{name}"), help), &["gpu", "uuid", "name"])?;
        for (gpu, value) in reading.gpus.iter().filter_map(|gpu| Some((gpu, read(gpu)?))) {
            gauges.with_label_values(&[&gpu.index.to_string(), &gpu.uuid, &gpu.name]).set(value);
        }
        registry.register(Box::new(gauges))?;
    }
    let unknown = IntGauge::new("rhumb_agent_gpus_unknown", "1 while NVML fails or hangs.")?;
    unknown.set(reading.problem.is_some().into());
    registry.register(Box::new(unknown))?;
    Ok(registry)
}

const MIB: f64 = 1_048_576.0;
