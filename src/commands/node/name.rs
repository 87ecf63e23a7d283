//! The name of a node on the command line, where its region may be left out.

use crate::commands::{ClusterOptions, show};
use operator::resources::all;
use std::str::FromStr;
use terminal::failure::Problems;
use types::intent::{Kind, Node};
use types::{NodeKey, NodeName};

#[derive(Debug, Clone)]
pub enum NodeArgument {
    WithRegion(NodeKey),
    Alone(NodeName),
}

impl NodeArgument {
    /// Fails unless exactly one node is meant.
    pub async fn resolve(&self, at: &ClusterOptions) -> anyhow::Result<NodeKey> {
        match self {
            Self::WithRegion(key) => Ok(key.clone()),
            Self::Alone(name) => {
                let known = at.connect().await?.read(&[Kind::Node]).await?;
                the_only(name, all::<Node>(&known).map(|(node, _)| &node.key))
            }
        }
    }
}

impl FromStr for NodeArgument {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        Ok(if text.contains('/') { Self::WithRegion(text.parse()?) } else { Self::Alone(text.parse()?) })
    }
}

fn the_only<'a>(name: &NodeName, nodes: impl Iterator<Item = &'a NodeKey>) -> anyhow::Result<NodeKey> {
    let named = Vec::from_iter(nodes.filter(|key| key.node == *name));
    match named[..] {
        [] => Err(show::not_found("node", name)),
        [key] => Ok(key.clone()),
        _ => {
            let keys = Vec::from_iter(named.iter().map(ToString::to_string)).join(", ");
            Err(Problems::one(format!("several regions have a node {name}"), format!("name one of {keys}")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_alone_must_be_that_of_one_node() {
        let nodes: [NodeKey; 3] = ["us/a", "eu/a", "eu/b"].map(|key| key.parse().unwrap());
        let find =
            |name: &str| the_only(&name.parse().unwrap(), nodes.iter()).map_err(|error| error.to_string());
        assert_eq!(find("b"), Ok(nodes[2].clone()));
        assert!(find("a").unwrap_err().contains("several regions"));
        assert!(find("c").unwrap_err().contains("does not exist"));
    }
}
