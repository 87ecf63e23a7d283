//! AMD's GPUs. The topology of KFD, the compute interface of `amdgpu`, lists them in the order in which ROCm counts
//! them. Their gauges are files of the PCI device.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use super::{Access, PCI_DEVICES, Scan, number, numbered, text};
use crate::health::{Advice, Signs};
use crate::inventory::Measured;
use crate::reading::{CELSIUS, MEMORY_BYTES, mib};
use crate::{Fault, Gpu, Vendor};

/// The memory that firmware sets aside for the graphics unit of a desktop or server CPU: 512 MiB by default.
const INTEGRATED_BYTES: RangeInclusive<u64> = 1..=2 << 30;

pub fn scan(root: &Path) -> Result<Scan, String> {
    let topology = root.join("sys/class/kfd/kfd/topology/nodes");
    // KFD rejects reading the properties of a GPU that a cgroup keeps from this process.
    let (usable, unusable): (Vec<Node>, Vec<Node>) = numbered(&topology, "")?
        .into_iter()
        .take(NODES_MAX)
        .filter_map(|node| Node::from_properties(&text(&topology.join(format!("{node}/properties")))?))
        .partition(|node| node.may_be_opened(root));

    let mut cards: Vec<Card> = Vec::new();
    for (index, node) in (0..).zip(usable) {
        match cards.iter_mut().find(|card| card.has_partition(&node)) {
            Some(card) => card.is_partitioned = true,
            None => cards.push(Card::new(root, index, node)),
        }
    }
    if !cards.iter().all(Card::is_integrated) {
        cards.retain(|card| !card.is_integrated());
    }
    let is_unique = |id: u64| id != 0 && cards.iter().filter(|card| card.node.unique_id == id).count() == 1;
    let found = cards.iter().map(|card| card.measure(is_unique(card.node.unique_id))).collect();

    let mut left_out = Vec::new();
    if !unusable.is_empty() {
        let files = Vec::from_iter(unusable.iter().map(Node::render_file)).join(", /");
        left_out.push(Fault {
            is_lost: false,
            detail: format!(
                "AMD GPUs are left out, because /dev/kfd or their files cannot be opened: /{files}"
            ),
            advice: "give the container these files, and the agent's user the group `render`".to_owned(),
        });
    }
    Ok(Scan { found, left_out, rules_out_nvidia: false })
}

/// A GPU of the topology, or one partition of a GPU.
struct Node {
    /// 0 if it has none.
    unique_id: u64,
    device_id: u64,
    /// The PCI address without its function.
    slot: String,
    /// KFD adds the number of a partition to the function.
    function: u64,
    render_minor: u64,
}

/// A PCI device, with its first node.
struct Card {
    index: u32,
    node: Node,
    address: String,
    directory: PathBuf,
    is_partitioned: bool,
}

impl Node {
    /// `None` for a CPU, and for garbage.
    fn from_properties(properties: &str) -> Option<Self> {
        let property = |name| field(properties, name);
        if property("simd_count")? == 0 || property("vendor_id")? != AMD {
            return None;
        }
        let domain = u32::try_from(property("domain").unwrap_or(0)).ok()?;
        let [bus, device_and_function] = u16::try_from(property("location_id")?).ok()?.to_be_bytes();
        Some(Self {
            unique_id: property("unique_id").unwrap_or(0),
            device_id: property("device_id").unwrap_or(0),
            slot: format!("{domain:04x}:{bus:02x}:{:02x}", device_and_function >> 3),
            function: (device_and_function & 7).into(),
            render_minor: property("drm_render_minor")?,
        })
    }

    /// ROCm skips the other nodes, and gives them no index.
    fn may_be_opened(&self, root: &Path) -> bool {
        ["dev/kfd", &self.render_file()]
            .iter()
            .all(|file| Access::from_file(&root.join(file)) == Access::Allowed)
    }

    fn render_file(&self) -> String {
        format!("dev/dri/renderD{}", self.render_minor)
    }
}

impl Card {
    fn new(root: &Path, index: u32, node: Node) -> Self {
        let devices = root.join(PCI_DEVICES);
        let mut address = format!("{}.{}", node.slot, node.function);
        // A container may have only a later partition, which is no PCI function.
        if !devices.join(&address).exists() {
            address = format!("{}.0", node.slot);
        }
        let directory = devices.join(&address);
        let mode = text(&directory.join("current_compute_partition"));
        let is_partitioned = matches!(mode.as_deref(), Some("DPX" | "TPX" | "QPX" | "CPX"));
        Self { index, node, address, directory, is_partitioned }
    }

    /// Whether it is the graphics unit of a CPU, which ROCm lists like a GPU. Engines crash on it.
    fn is_integrated(&self) -> bool {
        number(&self.directory.join("mem_info_vram_total"))
            .is_some_and(|bytes| INTEGRATED_BYTES.contains(&bytes))
    }

    /// Some drivers give all partitions the id of their GPU, and others give each its own.
    fn has_partition(&self, node: &Node) -> bool {
        let shares_id = node.unique_id != 0 && node.unique_id == self.node.unique_id;
        let shares_function = node.function == self.node.function;
        node.slot == self.node.slot && (shares_id || shares_function || self.is_partitioned)
    }

    fn measure(&self, has_unique_id: bool) -> Measured {
        let file = |name: &str| self.directory.join(name);
        let monitor = numbered(&file("hwmon"), "hwmon")
            .unwrap_or_default()
            .first()
            .map(|n| file(&format!("hwmon/hwmon{n}")));
        // The first of these files that has a value, divided by `unit`.
        let sensor = |names: &[&str], unit: u64| {
            let value = names.iter().find_map(|name| number(&monitor.as_ref()?.join(name)))?;
            u32::try_from(value / unit).ok()
        };
        let total = number(&file("mem_info_vram_total")).filter(|bytes| MEMORY_BYTES.contains(bytes));
        let used =
            number(&file("mem_info_vram_used")).filter(|used| total.is_some_and(|total| *used <= total));
        let busy = number(&file("gpu_busy_percent")).filter(|percent| *percent <= 100);
        let ecc_errors = text(&file("ras/umc_err_count")).and_then(|counts| field(&counts, "ue:"));
        let uuid = if has_unique_id {
            format!("GPU-{:016x}", self.node.unique_id)
        } else {
            format!("AMD-{}", self.address)
        };
        let gpu = Gpu {
            vendor: Vendor::Amd,
            index: self.index,
            uuid,
            name: self.name(),
            memory_mib: total.and_then(mib).unwrap_or(0),
            memory_used_mib: used.and_then(mib),
            utilization_percent: busy.and_then(|percent| percent.try_into().ok()),
            // The sensor at the edge, or else that at the junction: the MI300 has only the latter.
            temperature_celsius: sensor(&["temp1_input", "temp2_input"], 1_000)
                .filter(|celsius| CELSIUS.contains(celsius)),
            power_milliwatts: sensor(&["power1_average", "power1_input"], 1_000),
            sm_clock_mhz: sensor(&["freq1_input"], 1_000_000),
            memory_clock_mhz: sensor(&["freq2_input"], 1_000_000),
            ecc_errors,
            ..Gpu::default()
        };
        // `amdgpu` retires the bad page and resets the GPU by itself, and its count stays. So only new errors matter.
        let advice = Some(Advice::Nothing);
        let signs =
            Signs { advice, ecc_errors, is_partitioned: Some(self.is_partitioned), ..Signs::default() };
        Measured { gpu, signs, slices: None, address: Some(self.address.clone()) }
    }

    /// `product_name` comes from the board, and may lack the model or be a part number.
    fn name(&self) -> String {
        let is_plain = |name: &String| {
            (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(|byte| matches!(byte, b' '..=b'~'))
        };
        let product = text(&self.directory.join("product_name")).filter(is_plain);
        let models = models(self.node.device_id);
        match product {
            Some(name)
                if models.is_empty() || name.split([' ', '-', '_']).any(|word| models.contains(&word)) =>
            {
                name
            }
            _ if models.is_empty() => format!("AMD GPU {:04x}", self.node.device_id),
            _ => format!("AMD Instinct {}", models.join(" / ")),
        }
    }
}

/// The number in the line "`name` NUMBER".
fn field(lines: &str, name: &str) -> Option<u64> {
    lines.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok())
}

/// The models that have this PCI device id, also as virtual functions. The ids are those of libdrm's `amdgpu.ids`.
fn models(device_id: u64) -> &'static [&'static str] {
    match device_id {
        0x738c => &["MI100"],
        0x7408 => &["MI250X"],
        0x740c => &["MI250X", "MI250"],
        0x740f => &["MI210"],
        0x74a0 => &["MI300A"],
        0x74a1 | 0x74a9 | 0x74b5 | 0x74bd => &["MI300X"],
        0x74a2 | 0x74a8 | 0x74b6 => &["MI308X"],
        0x74a5 => &["MI325X"],
        0x75a0 | 0x75b0 => &["MI350X"],
        0x75a3 | 0x75b3 => &["MI355X"],
        _ => &[],
    }
}

/// AMD's PCI vendor id for GPUs.
const AMD: u64 = 0x1002;
/// Twice the partitions of 16 GPUs.
const NODES_MAX: usize = 256;
/// The name travels in each report of the agent.
const NAME_BYTES_MAX: usize = 96;
