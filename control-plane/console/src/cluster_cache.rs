//! All that the console reads for its pages, and how often. Each method takes the time that its caller will wait.

use crate::Site;
use crate::latest::{CachedValue, Latest, LatestBy};
use crate::pages::past::Period;
use crate::pages::tenants::over_time::Steps;
use crate::rates::{Meter, Rates};
use operator::history::{self, Events, Series, Split};
use operator::status::{self, Firsthand, Status, advice};
use operator::tenant::limits_met;
use operator::usage::{self, Report};
use operator::{Cluster, Error, Resources, audit, domain, drills, fleet, moment, requests, rollout, traffic};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use types::TenantName;
use types::access::AuditEntry;
use types::admin::batches::{self, Batches};
use types::admin::dns::EdgeSeen;
use types::admin::fleet::{Capacity, Headroom};
use types::admin::limits::{LIMITS_PATH, LimitMet};
use types::admin::request::{Filter, Only};
use types::admin::traffic::TRAFFIC_PATH;
use types::intent::Kind;
use types::roll_up::Dimension;
use types::{ModelName, NodeKey, RegionName};

/// Which requests a series is about.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Selection {
    pub(crate) model: Option<ModelName>,
    pub(crate) region: Option<RegionName>,
}

/// The latest result of each read that pages need, shared by all visitors.
pub(crate) struct ClusterCache {
    site: Arc<dyn Site>,
    meter: Arc<Mutex<Meter>>,
    status: Latest<Status>,
    firsthand: Latest<Firsthand>,
    rates: Latest<Rates>,
    troubled: Latest<requests::List>,
    layout: Latest<Resources>,
    customers: Latest<Resources>,
    usage: Latest<Report>,
    limits_met: Latest<Vec<LimitMet>>,
    capacity: Latest<Capacity>,
    headroom: Latest<Vec<Headroom>>,
    rollouts: Latest<Vec<rollout::Row>>,
    jobs: Latest<Vec<operator::gpu_job::Row>>,
    audit: Latest<Vec<AuditEntry>>,
    drills: Latest<Vec<drills::Run>>,
    places: Latest<Resources>,
    domains: Latest<Resources>,
    edges_seen: Latest<BTreeMap<NodeKey, Vec<EdgeSeen>>>,
    series: LatestBy<(Period, Selection, Option<Split>), Series>,
    events: LatestBy<Period, Events>,
    batches: LatestBy<Option<TenantName>, Batches>,
    usage_over_time: LatestBy<(TenantName, Period, Dimension), Report>,
}

impl ClusterCache {
    pub(crate) fn new(site: Arc<dyn Site>) -> Self {
        Self {
            site,
            meter: Arc::default(),
            status: Latest::new(LIVE),
            firsthand: Latest::new(LIVE),
            rates: Latest::new(LIVE),
            troubled: Latest::new(LIVE),
            layout: Latest::new(SOMETIMES),
            customers: Latest::large(RARELY),
            usage: Latest::large(RARELY),
            limits_met: Latest::new(SOMETIMES),
            capacity: Latest::new(SOMETIMES),
            headroom: Latest::new(SOMETIMES),
            rollouts: Latest::new(SOMETIMES),
            jobs: Latest::new(SOMETIMES),
            audit: Latest::new(SOMETIMES),
            drills: Latest::new(SOMETIMES),
            places: Latest::large(RARELY),
            domains: Latest::new(RARELY),
            edges_seen: Latest::new(SOMETIMES),
            batches: LatestBy::new(SOMETIMES),
            series: LatestBy::new(RARELY),
            events: LatestBy::new(RARELY),
            usage_over_time: LatestBy::new(RARELY),
        }
    }

    /// After a change, so that the operator who has made it sees it.
    pub(crate) fn expire(&self) {
        self.status.expire();
        self.customers.expire();
        self.rollouts.expire();
        self.audit.expire();
        self.places.expire();
    }

    pub(crate) async fn status(&self, read_timeout: Duration) -> CachedValue<Status> {
        let cluster = self.cluster();
        let read = async move {
            let status = status::read_without_advice(&cluster).await;
            // The last one that has regions tells more.
            let cause = status.errors.first().map_or("no voter responds", String::as_str).to_owned();
            status.regions.is_some().then_some(status).ok_or(Error::Unavailable { cause, uncertain: None })
        };
        self.status.get(read_timeout, read).await
    }

    pub(crate) async fn firsthand(&self, read_timeout: Duration) -> CachedValue<Firsthand> {
        let site = self.site.clone();
        self.firsthand.get(read_timeout, async move { Ok(site.firsthand().await) }).await
    }

    pub(crate) async fn rates(&self, read_timeout: Duration) -> CachedValue<Rates> {
        let (site, meter) = (self.site.clone(), self.meter.clone());
        let read = async move {
            let (at, pages) = (moment::now(), site.ask_edges(TRAFFIC_PATH).await);
            Ok(meter.lock().measure(traffic::from_pages(pages), at))
        };
        self.rates.get(read_timeout, read).await
    }

    /// Visitors share the list of all requests in trouble. Any other is read for the one who asks.
    pub(crate) async fn requests(
        &self,
        filter: Filter,
        read_timeout: Duration,
    ) -> CachedValue<requests::List> {
        let is_shared = filter == Filter { only: Some(Only::Troubled), ..Filter::default() };
        let site = self.site.clone();
        let read = async move {
            let responses = site.ask_edges(&requests::path(&filter)?).await;
            let asked = responses.len();
            let list = requests::List::new(&filter, responses);
            if list.silent_edges.len() == asked {
                return Err(Error::Unavailable {
                    cause: "no edge has sent its requests".to_owned(),
                    uncertain: None,
                });
            }
            Ok(list)
        };
        if is_shared {
            self.troubled.get(read_timeout, read).await
        } else {
            Latest::new(FILTERED_TIMEOUT).get(FILTERED_TIMEOUT, read).await
        }
    }

    /// Regions, models, and their deployments and nodes. Voters show deployments without a version only along with pools.
    pub(crate) async fn layout(&self, read_timeout: Duration) -> CachedValue<Resources> {
        let (cluster, kinds) = (
            self.cluster(),
            [Kind::Region, Kind::Model, Kind::Version, Kind::Deployment, Kind::Pool, Kind::Node],
        );
        self.layout.get(read_timeout, async move { cluster.read_without_leader(&kinds).await }).await
    }

    /// Tenants, with their policies and keys, and the guards with the regions that name them.
    pub(crate) async fn customers(&self, read_timeout: Duration) -> CachedValue<Resources> {
        let (cluster, kinds) = (
            self.cluster(),
            [Kind::Tenant, Kind::Policy, Kind::Key, Kind::Guard, Kind::Region, Kind::Issuer, Kind::Tool],
        );
        self.customers.get(read_timeout, async move { cluster.read_without_leader(&kinds).await }).await
    }

    /// This month's usage, by tenant.
    pub(crate) async fn usage(&self, read_timeout: Duration) -> CachedValue<Report> {
        let (cluster, query) =
            (self.cluster(), usage::Query { by: vec![Dimension::Tenant], ..Default::default() });
        self.usage.get(read_timeout, async move { usage::report(&cluster, &query).await }).await
    }

    pub(crate) async fn usage_over_time(
        &self,
        read_timeout: Duration,
        tenant: &TenantName,
        period: Period,
        by: Dimension,
    ) -> CachedValue<Report> {
        let (cluster, Steps { hours, each }) = (self.cluster(), Steps::new(period));
        let query = usage::Query {
            tenant: Some(tenant.clone()),
            from: Some(moment::Hour(hours.start)),
            to: Some(moment::Hour(hours.end)),
            by: vec![each, by],
            ..Default::default()
        };
        let latest = self.usage_over_time.about((tenant.clone(), period, by));
        latest.get(read_timeout, async move { usage::report(&cluster, &query).await }).await
    }

    /// The limits by which edges have just rejected requests.
    pub(crate) async fn limits_met(&self, read_timeout: Duration) -> CachedValue<Vec<LimitMet>> {
        let site = self.site.clone();
        let read = async move { Ok(limits_met::from_pages(&site.ask_edges(LIMITS_PATH).await)) };
        self.limits_met.get(read_timeout, read).await
    }

    /// The latest of a tenant, or all that have not ended.
    pub(crate) async fn batches(
        &self,
        read_timeout: Duration,
        tenant: Option<&TenantName>,
    ) -> CachedValue<Batches> {
        let cluster = self.cluster();
        let selection = batches::Selection { tenant: tenant.cloned(), id: None };
        let read = async move { Ok(operator::batch::list(&cluster, &selection).await) };
        self.batches.about(tenant.cloned()).get(read_timeout, read).await
    }

    pub(crate) async fn capacity(&self, read_timeout: Duration) -> CachedValue<Capacity> {
        let cluster = self.cluster();
        self.capacity.get(read_timeout, async move { fleet::capacity(&cluster).await }).await
    }

    pub(crate) async fn headroom(&self, read_timeout: Duration) -> CachedValue<Vec<Headroom>> {
        let cluster = self.cluster();
        self.headroom.get(read_timeout, async move { fleet::headroom(&cluster, None, None).await }).await
    }

    pub(crate) async fn rollouts(&self, read_timeout: Duration) -> CachedValue<Vec<rollout::Row>> {
        let cluster = self.cluster();
        self.rollouts.get(read_timeout, async move { rollout::list(&cluster).await }).await
    }

    pub(crate) async fn jobs(&self, read_timeout: Duration) -> CachedValue<Vec<operator::gpu_job::Row>> {
        let cluster = self.cluster();
        self.jobs.get(read_timeout, async move { operator::gpu_job::list(&cluster).await }).await
    }

    /// The newest entries, oldest first.
    pub(crate) async fn audit(&self, read_timeout: Duration) -> CachedValue<Vec<AuditEntry>> {
        let cluster = self.cluster();
        self.audit.get(read_timeout, async move { audit::read(&cluster, 0, AUDITED_MAX).await }).await
    }

    pub(crate) async fn drills(&self, read_timeout: Duration) -> CachedValue<Vec<drills::Run>> {
        let cluster = self.cluster();
        self.drills.get(read_timeout, async move { drills::list(&cluster).await }).await
    }

    /// What decides whether a drain is good advice.
    pub(crate) async fn places(&self, read_timeout: Duration) -> CachedValue<Resources> {
        let cluster = self.cluster();
        self.places.get(read_timeout, async move { cluster.read_without_leader(&advice::KINDS).await }).await
    }

    /// With their frontends and certificates.
    pub(crate) async fn domains(&self, read_timeout: Duration) -> CachedValue<Resources> {
        let (cluster, kinds) =
            (self.cluster(), [Kind::Domain, Kind::Frontend, Kind::Certificate, Kind::Acme]);
        self.domains.get(read_timeout, async move { cluster.read_without_leader(&kinds).await }).await
    }

    /// By the name server that sees them so.
    pub(crate) async fn edges_seen(
        &self,
        read_timeout: Duration,
    ) -> CachedValue<BTreeMap<NodeKey, Vec<EdgeSeen>>> {
        let cluster = self.cluster();
        self.edges_seen.get(read_timeout, async move { Ok(domain::edges_seen(&cluster).await) }).await
    }

    /// One that is split has few points, since only its totals are shown.
    pub(crate) async fn series(
        &self,
        read_timeout: Duration,
        period: Period,
        of: &Selection,
        by: Option<Split>,
    ) -> CachedValue<Series> {
        let (cluster, (from, until), Selection { model, region }) =
            (self.cluster(), period.bounds(), of.clone());
        let query =
            history::Query { from, until, points: if by.is_some() { 30 } else { 240 }, model, region, by };
        let latest = self.series.about((period, of.clone(), by));
        latest.get(read_timeout, async move { history::series(&cluster, &query).await }).await
    }

    pub(crate) async fn events(&self, read_timeout: Duration, period: Period) -> CachedValue<Events> {
        let (cluster, (from, until), latest) = (self.cluster(), period.bounds(), self.events.about(period));
        latest.get(read_timeout, async move { history::events(&cluster, from, until, None).await }).await
    }

    fn cluster(&self) -> Cluster {
        self.site.cluster(None)
    }
}

/// A little less than the second after which a page asks again.
const LIVE: Duration = Duration::from_millis(800);
const SOMETIMES: Duration = Duration::from_secs(2);
/// These can have a million rows.
const RARELY: Duration = Duration::from_secs(5);
/// No later refresh gets the result of such a read, so it must outlast an edge that hangs.
const FILTERED_TIMEOUT: Duration = Duration::from_secs(7);
pub(crate) const AUDITED_MAX: u64 = 500;
