use std::os::unix::fs::symlink;
use std::path::PathBuf;

use tempfile::TempDir;

use super::*;
use crate::inventory::Source;
use crate::{Gpu, Reading, Vendor};

/// A made-up host, and what one reader knows of it.
struct Host {
    root: TempDir,
    reader: Reader,
    inventory: Arc<Mutex<Inventory>>,
}

impl Host {
    fn new(source: Source, reader: Reader) -> Self {
        Self {
            root: TempDir::new().unwrap(),
            reader,
            inventory: Arc::new(Mutex::new(Inventory::new(source))),
        }
    }

    /// With one MI300X for each id, on the buses from 1.
    fn with_amd(unique_ids: &[u64]) -> Self {
        let host = Self::new(Source::Amd, amd::scan);
        host.set("dev/kfd", "");
        host.set(
            &properties(0),
            "cpu_cores_count 64\nsimd_count 0\nvendor_id 0\nlocation_id 0\ndrm_render_minor 0",
        );
        for (bus, unique_id) in (1..).zip(unique_ids) {
            host.node(bus, bus << 8, *unique_id);
            host.set(&pci(bus, "mem_info_vram_total"), "206141652992");
        }
        host
    }

    fn node(&self, node: u32, location: u32, unique_id: u64) {
        let minor = 127 + node;
        let ids = format!("vendor_id 4098\ndevice_id 29857\nlocation_id {location}\ndomain 0");
        self.set(
            &properties(node),
            format!("simd_count 1216\n{ids}\ndrm_render_minor {minor}\nunique_id {unique_id}"),
        );
        self.set(&format!("dev/dri/renderD{minor}"), "");
    }

    fn device(&self, address: &str, maker: &str, device: &str) {
        self.set(&format!("{PCI_DEVICES}/{address}/vendor"), maker);
        self.set(&format!("{PCI_DEVICES}/{address}/device"), device);
    }

    fn tpu(&self, address: &str, device: &str, group: u32) {
        self.device(address, "0x1ae0", device);
        let link = self.path(&format!("{PCI_DEVICES}/{address}/iommu_group"));
        symlink(format!("../../../kernel/iommu_groups/{group}"), link).unwrap();
        self.set(&format!("dev/vfio/{group}"), "");
        self.set("dev/vfio/vfio", "");
    }

    fn path(&self, file: &str) -> PathBuf {
        self.root.path().join(file)
    }

    fn set(&self, file: &str, value: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(file).parent().unwrap()).unwrap();
        fs::write(self.path(file), [value.as_ref(), b"\n"].concat()).unwrap();
    }

    fn remove(&self, file: &str) {
        fs::remove_file(self.path(file)).unwrap();
    }

    fn sample(&self) -> Option<Duration> {
        sample(self.reader, self.root.path(), &Arc::downgrade(&self.inventory))
    }

    fn after(&self, samples: u32) -> Reading {
        for _ in 0..samples {
            self.sample();
        }
        self.inventory.lock().reading()
    }

    /// "index uuid", and the detail of a fault.
    fn listed_after(&self, samples: u32) -> Vec<String> {
        let describe = |Gpu { index, uuid, fault, .. }| match fault {
            Some(fault) => format!("{index} {uuid}: {}", fault.detail),
            None => format!("{index} {uuid}"),
        };
        self.after(samples).gpus.into_iter().map(describe).collect()
    }
}

fn properties(node: u32) -> String {
    format!("sys/class/kfd/kfd/topology/nodes/{node}/properties")
}

fn pci(bus: u32, file: &str) -> String {
    format!("{PCI_DEVICES}/0000:{bus:02x}:00.0/{file}")
}

const GAUGES: [(&str, &str); 9] = [
    ("product_name", "AMD Instinct MI300X OAM"),
    ("mem_info_vram_used", "314572800"),
    ("gpu_busy_percent", "97"),
    ("ras/umc_err_count", "ue: 2\nce: 31\nde: 0"),
    ("current_compute_partition", "SPX"),
    ("hwmon/hwmon7/temp2_input", "61000"),
    ("hwmon/hwmon7/power1_input", "540000000"),
    ("hwmon/hwmon7/freq1_input", "2100000000"),
    ("hwmon/hwmon7/freq2_input", "1300000000"),
];

#[test]
fn amd_gauges_are_read_and_missing_files_are_unknown() {
    let host = Host::with_amd(&[0xab, u64::MAX]);
    for (file, value) in GAUGES {
        host.set(&pci(1, file), value);
    }
    let bare = Gpu {
        vendor: Vendor::Amd,
        index: 1,
        uuid: "GPU-ffffffffffffffff".into(),
        name: "AMD Instinct MI300X".into(),
        memory_mib: 196_592,
        ..Gpu::default()
    };
    let full = Gpu {
        index: 0,
        uuid: "GPU-00000000000000ab".into(),
        name: "AMD Instinct MI300X OAM".into(),
        memory_used_mib: Some(300),
        utilization_percent: Some(97),
        temperature_celsius: Some(61),
        power_milliwatts: Some(540_000),
        sm_clock_mhz: Some(2100),
        memory_clock_mhz: Some(1300),
        ecc_errors: Some(2),
        ..bare.clone()
    };
    assert_eq!(host.after(1), Reading { gpus: vec![full, bare], problem: None });
}

#[test]
fn amd_name_has_the_model_as_a_word() {
    let host = Host::with_amd(&[1]);
    host.set(&pci(1, "product_name"), "102-G30211-0C");
    assert_eq!(host.after(1).gpus[0].name, "AMD Instinct MI300X");
    host.set(&properties(1), text(&host.path(&properties(1))).unwrap().replace("29857", "4660"));
    assert_eq!(host.after(1).gpus[0].name, "102-G30211-0C");
    host.set(&pci(1, "product_name"), "\x1b[2J");
    assert_eq!(host.after(1).gpus[0].name, "AMD GPU 1234");
}

#[test]
fn amd_index_counts_the_nodes_that_may_be_opened_in_numeric_order() {
    let host = Host::with_amd(&[1, 0, 7, 7]);
    host.node(10, 0x0a00, 10);
    host.remove("dev/dri/renderD128");
    assert_eq!(
        host.listed_after(1),
        ["0 AMD-0000:02:00.0", "1 AMD-0000:03:00.0", "2 AMD-0000:04:00.0", "3 GPU-000000000000000a"]
    );
    assert!(host.inventory.lock().left_out[0].detail.ends_with("/dev/dri/renderD128"));

    let host = Host::with_amd(&[1]);
    host.remove("dev/kfd");
    assert_eq!(host.after(1), Reading::default());
}

#[test]
fn graphics_unit_of_the_cpu_is_left_out_if_there_is_a_gpu() {
    let host = Host::with_amd(&[0, 2]);
    host.set(&pci(1, "mem_info_vram_total"), "536870912");
    assert_eq!(host.listed_after(1), ["1 GPU-0000000000000002"]);

    let alone = Host::with_amd(&[1]);
    alone.set(&pci(1, "mem_info_vram_total"), "536870912");
    assert_eq!(alone.listed_after(1), ["0 GPU-0000000000000001"]);
}

#[test]
fn only_new_uncorrected_errors_are_a_fault() {
    let host = Host::with_amd(&[1]);
    for counts in ["ue: 2\nce: 0", "ue: 2\nce: 900"] {
        host.set(&pci(1, "ras/umc_err_count"), counts);
        assert_eq!(host.after(1).gpus[0].fault, None);
    }
    host.set(&pci(1, "ras/umc_err_count"), "ue: 3\nce: 900");
    assert!(host.after(300).gpus[0].fault.as_ref().unwrap().advice.contains("amd-smi"));
    assert_eq!(host.after(1).gpus[0].fault, None);
}

#[test]
fn vanished_amd_gpu_is_lost() {
    let host = Host::with_amd(&[1, 2]);
    host.sample();
    host.remove(&properties(1));
    let gpus = host.after(2).gpus;
    let fault = gpus[0].fault.as_ref().unwrap();
    assert!(fault.is_lost && fault.advice.contains("amdgpu"));
    assert_eq!((gpus[1].index, &gpus[1].fault), (0, &None));
}

#[test]
fn partitions_are_one_gpu_with_a_fault_until_they_are_joined() {
    // Without the file of the mode and with one id, or with that file and an id for each.
    for (mode, ids) in [("", [1, 1]), ("DPX", [5, 6])] {
        let host = Host::with_amd(&[ids[0], 0, 9]);
        host.node(2, 0x0101, ids[1]);
        host.set(&pci(1, "current_compute_partition"), mode);
        let split = format!("0 GPU-{:016x}: it is split into compute partitions", ids[0]);
        assert_eq!(host.listed_after(1), [&split, "2 GPU-0000000000000009"]);

        host.remove(&properties(2));
        host.node(1, 0x0100, 1);
        host.set(&pci(1, "current_compute_partition"), "SPX");
        assert_eq!(host.listed_after(10), ["0 GPU-0000000000000001", "1 GPU-0000000000000009"]);
    }
}

#[test]
fn container_with_one_later_partition_knows_that_it_is_one() {
    let host = Host::with_amd(&[1]);
    host.node(1, 0x0103, 1);
    host.set(&pci(1, "current_compute_partition"), "CPX");
    assert_eq!(host.listed_after(1), ["0 GPU-0000000000000001: it is split into compute partitions"]);
}

#[test]
fn garbage_in_any_file_is_unknown() {
    let endless = "9".repeat(2 * FILE_BYTES_MAX as usize);
    for garbage in [b"".as_slice(), b"-1", b"\xff\x00", b"18446744073709551615", b"ue: x", endless.as_bytes()]
    {
        let host = Host::with_amd(&[1, 2, 3]);
        for file in GAUGES.map(|(file, _)| file).into_iter().chain(["mem_info_vram_total"]) {
            host.set(&pci(1, file), garbage);
        }
        host.set(&properties(2), garbage);
        host.set(
            &properties(3),
            [b"simd_count 4\nvendor_id 4098\ndrm_render_minor 130\nlocation_id ", garbage].concat(),
        );
        let name = "AMD Instinct MI300X".into();
        let gpu = Gpu { vendor: Vendor::Amd, uuid: "GPU-0000000000000001".into(), name, ..Gpu::default() };
        assert_eq!(host.after(1), Reading { gpus: vec![gpu], problem: None });

        host.set(&pci(1, "vendor"), "0x1ae0");
        host.set(&pci(1, "device"), garbage);
        host.set(&pci(2, "vendor"), garbage);
        assert!(chips::scan(host.root.path()).unwrap().found.is_empty());
    }
}

#[test]
fn host_without_devices_is_read_rarely() {
    for host in [Host::new(Source::Amd, amd::scan), Host::new(Source::Chips, chips::scan)] {
        assert_eq!(host.sample(), Some(PERIOD_WITHOUT_DEVICES));
        assert_eq!(host.after(0), Reading::default());
    }
    assert_eq!(Host::with_amd(&[1]).sample(), Some(PERIOD));
}

#[test]
fn tpu_v7x_is_two_functions_and_needs_both() {
    let host = Host::new(Source::Chips, chips::scan);
    for (group, address) in (0..).zip(["0000:00:04.0", "0000:00:04.1", "0000:00:05.0", "0000:00:05.1"]) {
        host.tpu(address, "0x0076", group);
    }
    // A network card and a disk.
    host.tpu("0000:00:02.0", "0x0042", 8);
    host.tpu("0000:00:03.0", "0x001f", 9);
    assert_eq!(host.listed_after(1), ["0 TPU-0000:00:04", "1 TPU-0000:00:05"]);
    let Gpu { vendor, name, memory_mib, .. } = &host.after(0).gpus[0];
    assert_eq!((*vendor, name.as_str(), *memory_mib), (Vendor::Tpu, "Google TPU v7x", 192 * 1_024));

    fs::remove_dir_all(host.path(&format!("{PCI_DEVICES}/0000:00:05.1"))).unwrap();
    assert_eq!(
        host.listed_after(2),
        ["0 TPU-0000:00:04", "1 TPU-0000:00:05: it has vanished from the driver's list"]
    );
}

#[test]
fn chip_that_may_not_be_opened_has_a_fault_that_names_the_drop_in() {
    let host = Host::new(Source::Chips, chips::scan);
    host.tpu("0000:00:04.0", "0x006f", 0);
    // No mode would stop root, but a link to itself does.
    host.remove("dev/vfio/0");
    symlink("0", host.path("dev/vfio/0")).unwrap();
    assert!(host.after(1).gpus[0].fault.as_ref().unwrap().advice.contains("systemd/tpu.conf"));
}

#[test]
fn neuron_chips_count_only_with_their_device_files() {
    let host = Host::new(Source::Chips, chips::scan);
    // A network card, two Trainium2, and a model of the future.
    for (bus, device) in (1..).zip(["0xefa2", "0x7364", "0x7364", "0x7f64"]) {
        host.device(&format!("0000:{bus:02x}:00.0"), "0x1d0f", device);
    }
    assert_eq!(host.after(1), Reading::default());
    assert!(host.inventory.lock().left_out[0].detail.contains("2 x AWS Trainium2"));

    symlink("../../drivers/neuron-driver", host.path(&pci(4, "driver"))).unwrap();
    for number in 0..4 {
        host.set(&format!("dev/neuron{number}"), "");
    }
    let found =
        Vec::from_iter(host.after(1).gpus.into_iter().map(|gpu| format!("{} {}", gpu.name, gpu.memory_mib)));
    assert_eq!(found, ["AWS Trainium2 98304", "AWS Trainium2 98304", "AWS Neuron device 0"]);
}

#[test]
fn npu_of_another_maker_is_no_gaudi() {
    let host = Host::new(Source::Chips, chips::scan);
    host.device("0000:00:0b.0", "0x8086", "0x7d1d");
    host.device("0000:19:00.0", "0x1da3", "0x1060");
    host.set("dev/accel/accel0", "");
    host.set("sys/class/accel/accel0/device/vendor", "0x8086");
    host.set("dev/accel/accel_controlD1", "");
    assert_eq!(host.after(1), Reading::default());
    host.set("dev/accel/accel1", "");
    assert_eq!(host.listed_after(1), ["0 GAUDI-0000:19:00.0"]);
}
