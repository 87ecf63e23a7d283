//! The gauges of each GPU. One that a card does not support is left out, and not 0.

use gpu::{Gpu, Reading};
use prometheus::{GaugeVec, IntGauge, Opts, Registry};

type Gauge = (&'static str, &'static str, fn(&Gpu) -> Option<f64>);

const GAUGES: [Gauge; 11] = [
    ("memory_bytes", "Memory of the GPU.", |gpu| Some(f64::from(gpu.memory_mib) * MIB)),
    ("memory_used_bytes", "Memory in use, by any process.", |gpu| {
        Some(f64::from(gpu.memory_used_mib?) * MIB)
    }),
    ("utilization_ratio", "Part of the time in which a kernel ran.", |gpu| {
        Some(f64::from(gpu.utilization_percent?) / 100.0)
    }),
    ("temperature_celsius", "Temperature of the GPU.", |gpu| Some(gpu.temperature_celsius?.into())),
    ("power_watts", "Power draw of the GPU.", watts),
    ("sm_clock_hertz", "Clock of its multiprocessors.", |gpu| Some(f64::from(gpu.sm_clock_mhz?) * 1e6)),
    ("ecc_errors", "Uncorrected ECC errors since the last reset.", |gpu| Some(gpu.ecc_errors? as f64)),
    ("remapped_rows", "Memory rows that were remapped.", |gpu| Some(gpu.remapped_rows? as f64)),
    ("throttled", "1 while the hardware slows itself down.", |gpu| Some(gpu.is_throttled?.into())),
    ("last_xid", "The latest XID error, even a harmless one.", |gpu| Some(gpu.last_xid? as f64)),
    ("faulty", "1 while the GPU gets no replica because of a fault.", |gpu| Some(gpu.fault.is_some().into())),
];

/// With the units of dcgm-exporter.
const DCGM: [Gauge; 8] = [
    ("DCGM_FI_DEV_GPU_UTIL", "GPU utilization, in percent.", |gpu| Some(gpu.utilization_percent?.into())),
    ("DCGM_FI_DEV_FB_USED", "Memory in use, in MiB.", |gpu| Some(gpu.memory_used_mib?.into())),
    ("DCGM_FI_DEV_FB_FREE", "Memory not in use, in MiB.", |gpu| {
        Some(gpu.memory_mib.saturating_sub(gpu.memory_used_mib?).into())
    }),
    ("DCGM_FI_DEV_GPU_TEMP", "Temperature, in degrees Celsius.", |gpu| Some(gpu.temperature_celsius?.into())),
    ("DCGM_FI_DEV_POWER_USAGE", "Power draw, in watts.", watts),
    ("DCGM_FI_DEV_SM_CLOCK", "Clock of the multiprocessors, in MHz.", |gpu| Some(gpu.sm_clock_mhz?.into())),
    ("DCGM_FI_DEV_MEM_CLOCK", "Clock of the memory, in MHz.", |gpu| Some(gpu.memory_clock_mhz?.into())),
    ("DCGM_FI_DEV_XID_ERRORS", "The latest XID error, or 0.", |gpu| Some(gpu.last_xid.unwrap_or(0) as f64)),
];

/// A new registry each time, so that no value outlives its reading.
pub(super) fn registry(reading: &Reading, dcgm_hostname: Option<&str>) -> prometheus::Result<Registry> {
    let registry = Registry::new();
    for (name, help, read) in GAUGES {
        let gauges =
            GaugeVec::new(Opts::new(format!("rhumb_agent_gpu_{name}"), help), &["gpu", "uuid", "name"])?;
        for (gpu, value) in reading.gpus.iter().filter_map(|gpu| Some((gpu, read(gpu)?))) {
            gauges.with_label_values(&[&gpu.index.to_string(), &gpu.uuid, &gpu.name]).set(value);
        }
        registry.register(Box::new(gauges))?;
    }
    if let Some(hostname) = dcgm_hostname {
        for (name, help, read) in DCGM {
            let gauges =
                GaugeVec::new(Opts::new(name, help), &["gpu", "UUID", "device", "modelName", "hostname"])?;
            for (gpu, value) in reading.gpus.iter().filter_map(|gpu| Some((gpu, read(gpu)?))) {
                let (index, device) = (gpu.index.to_string(), format!("nvidia{}", gpu.index));
                gauges.with_label_values(&[&index, &gpu.uuid, &device, &gpu.name, hostname]).set(value);
            }
            registry.register(Box::new(gauges))?;
        }
    }
    let unknown = IntGauge::new("rhumb_agent_gpus_unknown", "1 while NVML fails or hangs.")?;
    unknown.set(reading.problem.is_some().into());
    registry.register(Box::new(unknown))?;
    Ok(registry)
}

fn watts(gpu: &Gpu) -> Option<f64> {
    Some(f64::from(gpu.power_milliwatts?) / 1e3)
}

const MIB: f64 = 1_048_576.0;
