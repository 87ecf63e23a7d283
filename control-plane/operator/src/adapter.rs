//! LoRA adapters. Each is a private model with one version.

pub mod states;

use crate::error::UnusableAdapter;
use crate::places::{Places, StrandedAdapter};
use crate::resources::{Resources, all, find, require};
use crate::version::deployed;
use crate::{Cluster, Plan, Result, tenant};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use types::access::Digest;
use types::destination::StoreUrl;
use types::intent::{
    Adapter, Kind, Model, ModelFile, Region, Resource, ResourceId, Revision, Stored, Version,
};
use types::{ModelName, ModelVersion, Price, RegionName, TenantName, UnixMs, VersionName};

#[derive(Debug, Clone)]
pub struct NewAdapter {
    pub name: VersionName,
    pub base: ModelName,
    pub tenant: TenantName,
    /// Its configuration may name other weights than the base's.
    pub trusts_base: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Row {
    /// What its tenant sends as `model`.
    pub name: ModelName,
    pub version: ModelVersion,
    #[serde(flatten)]
    pub adapter: Adapter,
    /// Where agents get its files.
    pub location: String,
    pub bytes: u64,
    /// Null if it has the price of its base.
    pub price: Option<Price>,
    pub created_unix_ms: UnixMs,
    pub revision: Revision,
}

/// What PEFT writes.
#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Config {
    peft_type: Option<String>,
    r: Option<u32>,
    rank_pattern: Option<BTreeMap<String, u32>>,
    base_model_name_or_path: Option<String>,
    #[serde(flatten)]
    others: serde_json::Map<String, Value>,
}

pub const KINDS: &[Kind] = &[Kind::Model, Kind::Version, Kind::Deployment, Kind::Region];

/// Fails unless these names include both files of an adapter.
pub fn check_names(names: &[String]) -> Result<(), UnusableAdapter> {
    let has = |name: &str| names.iter().any(|it| it == name);
    match [Adapter::CONFIG, Adapter::WEIGHTS].into_iter().find(|name| !has(name)) {
        Some(Adapter::WEIGHTS) if has("adapter_model.bin") || has("adapter_model.pt") => {
            Err(UnusableAdapter::Pickle)
        }
        lacking => lacking.map_or(Ok(()), |name| Err(UnusableAdapter::Lacks(name))),
    }
}

impl NewAdapter {
    /// The version that exists already, or a new one that lacks the place of its files.
    pub fn version(
        self,
        known: &Resources,
        config: &[u8],
        files: BTreeMap<String, ModelFile>,
    ) -> Result<Version, UnusableAdapter> {
        // Engines get the same bytes, and read no other encoding.
        if [&b"\xef\xbb\xbf"[..], b"\xff\xfe", b"\xfe\xff"].iter().any(|mark| config.starts_with(mark)) {
            return Err(UnusableAdapter::Config("save it as UTF-8 without a byte order mark".to_owned()));
        }
        let config: Config =
            serde_json::from_slice(config).map_err(|error| UnusableAdapter::Config(error.to_string()))?;
        let rank = config.rank().map_err(UnusableAdapter::Config)?;
        if let Some(trained) = config.base_model_name_or_path.filter(|it| !it.is_empty() && !self.trusts_base)
        {
            self.check_base(known, trained)?;
        }
        let Self { name, base, tenant, .. } = self;
        let name = format!("ft:{base}:{tenant}:{name}");
        let adapter = Adapter { base, tenant, rank };
        let digest = adapter.digest(&files);
        let name = format!("{name}:{}", &digest.short()[..NAME_DIGITS]);
        let model: ModelName = name.parse().map_err(|_| UnusableAdapter::LongName(name))?;
        match find::<Version>(known, &ResourceId::Version(digest)) {
            Some(before) if before.model == model => Ok(before.clone()),
            Some(before) => Err(UnusableAdapter::Twice(before.model.clone())),
            None => {
                Ok(Version { files, adapter: Some(adapter), ..Version::new(digest, model, String::new()) })
            }
        }
    }

    /// An adapter of other weights with the same shape loads without an error, and gives nonsense.
    fn check_base(&self, known: &Resources, trained: String) -> Result<(), UnusableAdapter> {
        let Some(deployment) = deployed(known, &self.base) else { return Ok(()) };
        let version = deployment.version.and_then(|it| find::<Version>(known, &ResourceId::Version(it)));
        let on_hub = version.and_then(|it| it.origin.as_deref()?.strip_prefix("hf://"));
        match on_hub.or(deployment.engine.weights_name()) {
            Some(running) if !last_name(running).eq_ignore_ascii_case(last_name(&trained)) => {
                Err(UnusableAdapter::OtherBase {
                    trained,
                    base: self.base.clone(),
                    running: running.to_owned(),
                })
            }
            _ => Ok(()),
        }
    }
}

impl Config {
    fn rank(&self) -> Result<u32, String> {
        if let Some(kind) = self.peft_type.as_ref().filter(|kind| *kind != "LORA") {
            return Err(format!("its peft_type is {kind:?}"));
        }
        let is_off = |value: &Value| {
            value.is_null()
                || *value == false
                || value == "none"
                || value.as_array().is_some_and(Vec::is_empty)
        };
        if let Some(name) = UNSUPPORTED.iter().find(|name| !self.others.get(**name).is_none_or(is_off)) {
            return Err(format!("it has {name}, which engines do not support"));
        }
        let rank = self.r.filter(|rank| *rank > 0).ok_or("it has no rank `r`")?;
        if self
            .others
            .get("lora_alpha")
            .and_then(Value::as_f64)
            .is_some_and(|it| it.abs() > SCALE_MAX * f64::from(rank))
        {
            return Err(format!(
                "its lora_alpha is over {SCALE_MAX} times its rank, which overflows in engines"
            ));
        }
        Ok(self.rank_pattern.iter().flat_map(BTreeMap::values).copied().fold(rank, u32::max))
    }
}

/// `SmolLM2` for `org/SmolLM2@main`, `/models/SmolLM2/`, or its snapshot in the cache of Hugging Face.
fn last_name(weights: &str) -> &str {
    let mut parts =
        weights.split('@').next().unwrap_or_default().rsplit(['/', '\\']).filter(|it| !it.is_empty());
    let cached = parts.clone().find_map(|part| Some(part.strip_prefix("models--")?.split_once("--")?.1));
    cached.or(parts.next()).unwrap_or_default()
}

impl Row {
    fn new((version, stored): (&Version, &Stored)) -> Option<Self> {
        Some(Self {
            name: version.model.clone(),
            version: version.version,
            adapter: version.adapter.clone()?,
            location: version.origin.clone().unwrap_or_else(|| version.source.clone()),
            bytes: version.files.values().map(|file| file.bytes).fold(0, u64::saturating_add),
            price: version.price,
            created_unix_ms: stored.created_unix_ms,
            revision: stored.revision,
        })
    }

    /// Where its files are, if they were copied to the store of a region.
    pub fn in_store(&self) -> Option<StoreUrl> {
        let url: StoreUrl = self.location.parse().ok()?;
        url.destination.to_string().ends_with(&path_in_store(&self.adapter, self.version)).then_some(url)
    }
}

/// Where files from this machine go: to the store of one of the tenant's regions, if possible one in which the base runs.
/// `by_default` gives the store of a region that names none.
pub async fn place_in_store(
    cluster: &Cluster,
    known: &Resources,
    (adapter, digest): (&Adapter, ModelVersion),
    by_default: impl Fn(&RegionName) -> Option<StoreUrl>,
) -> Result<StoreUrl> {
    let allowed = tenant::get(cluster, &adapter.tenant).await?.regions;
    let regions = all::<Region>(known).map(|(region, _)| region);
    let stores = regions
        .filter(|it| allowed.as_ref().is_none_or(|allowed| allowed.contains(&it.name)))
        .filter_map(|region| {
            let store =
                region.store.as_ref().map_or_else(|| by_default(&region.name), |url| url.parse().ok())?;
            Some((deployed(known, &adapter.base).and_then(|it| it.placement(&region.name)).is_none(), store))
        });
    let (_, store) = stores
        .min_by_key(|(is_far, _)| *is_far)
        .ok_or_else(|| UnusableAdapter::NoStore(adapter.tenant.clone()))?;
    Ok(store.join(&path_in_store(adapter, digest)))
}

fn path_in_store(adapter: &Adapter, digest: ModelVersion) -> String {
    format!("{ADAPTERS_PREFIX}{}/{}", adapter.tenant, Digest(*digest.digest()))
}

pub fn plan_add(known: &Resources, version: Version) -> Plan {
    let kept = find(known, &ResourceId::Model(version.model.clone())).cloned();
    let model = kept.unwrap_or_else(|| Model { private: true, ..Model::named(version.model.clone()) });
    Plan::put(known, [Resource::Model(model.into()), Resource::Version(version.into())])
}

/// The tenant of a model, if that is an adapter.
pub(crate) fn owner<'a>(known: &'a Resources, model: &ModelName) -> Option<&'a TenantName> {
    let mut versions = all::<Version>(known).filter(|(version, _)| version.model == *model);
    versions.find_map(|(version, _)| Some(&version.adapter.as_ref()?.tenant))
}

/// Finds the adapters among `rows` whose files have stayed in a region that their tenant has lost.
pub async fn stranded_now(cluster: &Cluster, rows: &[Row]) -> Result<Vec<StrandedAdapter>> {
    let stored = BTreeSet::from_iter(rows.iter().filter(|row| row.in_store().is_some()).map(|row| &row.name));
    if stored.is_empty() {
        return Ok(Vec::new());
    }
    let known = cluster.read(&[Kind::Region, Kind::Version, Kind::Tenant, Kind::Policy]).await?;
    Ok(stranded(&known, &Places::from_known(&known)).filter(|it| stored.contains(&it.name)).collect())
}

/// `known` has the regions and versions, and `places` the residency of tenants.
pub(crate) fn stranded(known: &Resources, places: &Places<'_>) -> impl Iterator<Item = StrandedAdapter> {
    let stores =
        all::<Region>(known).filter_map(|(it, _)| Some((&it.name, it.store.as_ref()?.parse().ok()?)));
    let stores: Vec<(_, StoreUrl)> = stores.collect();
    all(known).filter_map(Row::new).filter_map(move |row| {
        let (place, allowed) = (row.in_store()?, places.regions_of(&row.adapter.tenant)?);
        let path = path_in_store(&row.adapter, row.version);
        let holders = stores.iter().filter(|(_, store)| store.clone().join(&path) == place);
        // Regions may share a store.
        let region = holders.map(|(region, _)| *region).max_by_key(|region| allowed.contains(region))?;
        (!allowed.contains(region)).then(|| StrandedAdapter {
            name: row.name,
            tenant: row.adapter.tenant,
            region: region.clone(),
        })
    })
}

pub async fn list(cluster: &Cluster) -> Result<Vec<Row>> {
    let mut rows = Vec::from_iter(all(&cluster.read(&[Kind::Version]).await?).filter_map(Row::new));
    rows.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(rows)
}

pub async fn get(cluster: &Cluster, name: &ModelName) -> Result<Row> {
    let id = ResourceId::Model(name.clone());
    let known = cluster.read_ids_and_kinds(&[&id], &[Kind::Version]).await?;
    require::<Model>(&known, &id)?;
    let row = all(&known).filter_map(Row::new).find(|row| row.name == *name);
    row.ok_or_else(|| UnusableAdapter::NoAdapter(name.clone()).into())
}

const UNSUPPORTED: [&str; 6] =
    ["use_dora", "bias", "lora_bias", "modules_to_save", "layer_replication", "alora_invocation_tokens"];
/// The usual scales are 1 and 2.
const SCALE_MAX: f64 = 1024.0;
const NAME_DIGITS: usize = 8;
/// Where a store has adapters.
pub const ADAPTERS_PREFIX: &str = "rhumb-adapters/";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_weights_have_one_name_wherever_they_are() {
        let cached = "/hub/models--org--Smol-135M/snapshots/12fd25f";
        for weights in
            ["org/Smol-135M", "org/Smol-135M@refs/pr/1", "/models/Smol-135M/", "C:\\m\\Smol-135M", cached]
        {
            assert_eq!(last_name(weights), "Smol-135M", "{weights}");
        }
    }

    #[test]
    fn the_rank_is_the_highest_of_any_layer_and_other_methods_have_none() {
        let rank = |json| serde_json::from_str::<Config>(json).unwrap().rank().ok();
        assert_eq!(
            rank(
                r#"{"peft_type": "LORA", "r": 8, "rank_pattern": {"q_proj": 64}, "use_dora": false, "bias": "none"}"#
            ),
            Some(64)
        );
        assert_eq!(
            [r#"{"peft_type": "IA3", "r": 8}"#, r#"{"r": 8, "use_dora": true}"#, r#"{"r": 0}"#, "{}"]
                .map(rank),
            [None; 4]
        );
    }
}
