//! Writes small files in the MaxMind DB format.

use std::net::IpAddr;

use ipnet::IpNet;

pub type Fields = Vec<(&'static str, Vec<u8>)>;

#[derive(Clone, Copy)]
pub enum Link {
    Nothing,
    Node(usize),
    Record(usize),
}

pub struct File {
    pub nodes: Vec<[Link; 2]>,
    pub data: Vec<u8>,
    pub link_bits: u8,
    pub ip_version: u8,
}

impl File {
    /// A network must come before the smaller ones within it.
    pub fn with(networks: impl IntoIterator<Item = (&'static str, Fields)>) -> Self {
        Self::with_ip_version(6, networks)
    }

    pub fn with_ip_version(
        ip_version: u8,
        networks: impl IntoIterator<Item = (&'static str, Fields)>,
    ) -> Self {
        let mut file = Self { nodes: vec![[Link::Nothing; 2]], data: Vec::new(), link_bits: 24, ip_version };
        for (network, fields) in networks {
            file.link(network, Link::Record(file.data.len()));
            file.data.extend(map(fields));
        }
        file
    }

    pub fn link(&mut self, network: &str, target: Link) {
        let network: IpNet = network.parse().unwrap();
        let (bits, length) = match network.addr() {
            IpAddr::V4(address) if self.ip_version == 4 => {
                (u128::from(address.to_bits()) << 96, network.prefix_len())
            }
            IpAddr::V4(address) => (address.to_bits().into(), network.prefix_len() + 96),
            IpAddr::V6(address) => (address.to_bits(), network.prefix_len()),
        };
        let side = |depth: u8| (bits >> (127 - depth)) as usize & 1;
        let mut node = 0;
        for depth in 0..length - 1 {
            node = match self.nodes[node][side(depth)] {
                Link::Node(child) => child,
                leaf => {
                    self.nodes[node][side(depth)] = Link::Node(self.nodes.len());
                    self.nodes.push([leaf; 2]);
                    self.nodes.len() - 1
                }
            };
        }
        self.nodes[node][side(length - 1)] = target;
    }

    pub fn bytes(&self) -> Vec<u8> {
        let count = self.nodes.len();
        let mut bytes = Vec::new();
        for links in &self.nodes {
            let [left, right] = links.map(|link| match link {
                Link::Node(node) => (node as u32).to_be_bytes(),
                Link::Nothing => (count as u32).to_be_bytes(),
                Link::Record(offset) => ((count + 16 + offset) as u32).to_be_bytes(),
            });
            bytes.extend(match self.link_bits {
                24 => [&left[1..], &right[1..]].concat(),
                28 => [&left[1..], &[left[0] << 4 | right[0]], &right[1..]].concat(),
                _ => [left, right].concat(),
            });
        }
        let metadata = map(vec![
            ("binary_format_major_version", short(2)),
            ("binary_format_minor_version", short(0)),
            ("build_epoch", [[4, 2].as_slice(), &1_709_164_800_u32.to_be_bytes()].concat()),
            ("database_type", text("GeoLite2-Test")),
            ("description", map(Vec::new())),
            ("ip_version", short(self.ip_version)),
            ("languages", array(text("en"))),
            ("node_count", unsigned(count as u32)),
            ("record_size", short(self.link_bits)),
        ]);
        [&bytes[..], &[0; 16], &self.data, b"\xab\xcd\xefMaxMind.com", &metadata].concat()
    }
}

pub fn text(text: &str) -> Vec<u8> {
    [&[2 << 5 | text.len() as u8], text.as_bytes()].concat()
}

fn short(number: u8) -> Vec<u8> {
    vec![5 << 5 | 1, number]
}

pub fn unsigned(number: u32) -> Vec<u8> {
    [&[6 << 5 | 4][..], &number.to_be_bytes()].concat()
}

pub fn double(number: f64) -> Vec<u8> {
    [&[3 << 5 | 8][..], &number.to_be_bytes()].concat()
}

pub fn float(number: f32) -> Vec<u8> {
    [[4, 8].as_slice(), &number.to_be_bytes()].concat()
}

pub fn pointer(offset: u8) -> Vec<u8> {
    vec![1 << 5, offset]
}

pub fn array(element: Vec<u8>) -> Vec<u8> {
    [vec![1, 4], element].concat()
}

pub fn map(fields: Fields) -> Vec<u8> {
    let head = 7 << 5 | fields.len() as u8;
    [head]
        .into_iter()
        .chain(fields.into_iter().flat_map(|(key, value)| [text(key), value].concat()))
        .collect()
}
