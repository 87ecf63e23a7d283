use super::*;
use fastrand::Rng;

const FREE: Limits =
    Limits { min: 0, max: 100, budget: u64::MAX, keeps_headroom: false, keeps_hardware: false };
const OPEN: Offer = Offer {
    price: 1,
    min: 0,
    max: 100,
    current: 0,
    unmanaged: 0,
    siblings: SiteSet::NONE,
    weight: 1.0,
    size: 1.0,
    region_min: 0,
};

fn claim(regions: &[usize], replicas: f64) -> Claim {
    Claim {
        regions: regions.into(),
        priority: Priority::Standard,
        is_reserved: false,
        replicas,
        is_established: true,
    }
}

fn targets(offers: &[Offer], claims: &[Claim], limits: Limits) -> Vec<u32> {
    allocate(offers, &Vec::from_iter(0..offers.len()), claims, limits).targets
}

#[test]
fn residency_comes_before_a_larger_class_that_may_go_anywhere() {
    let claims = [claim(&[0, 1], 20.0), claim(&[1], 3.0)];
    assert_eq!(targets(&[OPEN; 2], &claims, FREE), [20, 3]);
    assert_eq!(targets(&[OPEN; 2], &claims, Limits { max: 5, ..FREE }), [2, 3]);
    assert_eq!(targets(&[OPEN; 2], &claims, Limits { max: 1, ..FREE }), [0, 1]);

    let full = allocate(&[OPEN, Offer { max: 1, ..OPEN }], &[0, 1], &claims[1..], FREE);
    let shortfall = full.shortfall.unwrap();
    assert_eq!((full.targets, shortfall.missing, shortfall.limit), (vec![0, 1], 2, Limit::Regions));
}

#[test]
fn demand_fills_the_regions_in_the_order_that_the_weights_gave() {
    let offers = [OPEN, OPEN, Offer { max: 4, unmanaged: 1, ..OPEN }];
    assert_eq!(targets(&offers, &[claim(&[2, 1, 0], 7.5)], FREE), [0, 3, 4]);
    assert_eq!(allocate(&offers[..2], &[1, 0], &[], Limits { min: 1, ..FREE }).targets, [0, 1]);
}

#[test]
fn a_budget_drops_the_spare_first_and_then_batch_requests() {
    let batch = Claim { priority: Priority::Batch, ..claim(&[2], 3.0) };
    let claims = [claim(&[0, 1], 4.0), batch];
    let within = |budget| {
        let limits = Limits { budget, keeps_headroom: true, ..FREE };
        let Allocation { targets, shortfall, .. } = allocate(&[OPEN; 3], &[0, 1, 2], &claims, limits);
        (targets, shortfall.map(|it| (it.cause, it.limit)))
    };
    assert_eq!(within(11), (vec![4, 4, 3], None));
    assert_eq!(within(8), (vec![4, 1, 3], Some((Cause::Spare(0), Limit::Budget))));
    assert_eq!(within(6), (vec![4, 0, 2], Some((Cause::Demand(SiteSet::only(2)), Limit::Budget))));
    assert_eq!(within(3).0, [2, 0, 1], "each class keeps one replica");
}

#[test]
fn a_replica_moves_only_for_a_clear_lack() {
    let offers = [Offer { current: 3, ..OPEN }; 2];
    let split = |first: f64| targets(&offers, &[claim(&[0, 1], first), claim(&[1, 0], 6.0 - first)], FREE);
    assert_eq!([split(3.6), split(3.95)], [[3, 3], [4, 2]]);
}

#[test]
fn after_a_surge_its_own_region_shrinks_and_not_the_others() {
    let offers = [Offer { current: 30, ..OPEN }, Offer { current: 3, ..OPEN }];
    assert_eq!(targets(&offers, &[claim(&[0, 1], 8.0), claim(&[1, 0], 3.0)], FREE), [8, 3]);
}

#[test]
fn headroom_carries_the_loss_of_any_region() {
    let claims = [claim(&[0, 1, 2], 6.0), claim(&[1, 0, 2], 3.0), claim(&[2, 0, 1], 3.0)];
    let targets = targets(&[OPEN; 3], &claims, Limits { keeps_headroom: true, ..FREE });
    assert_eq!(targets, [6, 6, 6]);
}

#[test]
fn no_limit_is_exceeded_and_what_is_missing_is_named() {
    for seed in 0..3_000 {
        let mut rng = Rng::with_seed(seed);
        let offer = |_| {
            let (min, max, current, unmanaged) = (rng.u32(..3), rng.u32(..20), rng.u32(..20), rng.u32(..3));
            Offer { price: rng.u64(..5), min, max, current, unmanaged, ..OPEN }
        };
        let offers: Vec<Offer> = (0..=seed % 5).map(offer).collect();
        let mut order = Vec::from_iter(0..offers.len());
        let random_claim = |_| {
            rng.shuffle(&mut order);
            let priority = [Priority::Batch, Priority::Standard, Priority::Interactive][rng.usize(..3)];
            Claim { priority, ..claim(&order[..rng.usize(1..=order.len())], 8.0 * rng.f64()) }
        };
        let claims: Vec<Claim> = (0..seed % 7).map(random_claim).collect();
        let limits = Limits {
            min: rng.u32(..9),
            max: rng.u32(..60),
            budget: rng.u64(..150),
            keeps_headroom: rng.bool(),
            keeps_hardware: false,
        };

        let Allocation { targets, shortfall, .. } = allocate(&offers, &order, &claims, limits);
        let regions = || targets.iter().copied().zip(&offers);
        let total: u32 = targets.iter().sum();
        assert!(total <= limits.max, "seed {seed}");
        assert!(regions().all(|(target, offer)| target <= offer.max), "seed {seed}");
        let cost: u64 = regions().map(|(target, offer)| u64::from(target) * offer.price).sum();
        assert!(cost <= limits.budget, "seed {seed}");
        let fits = |bits: u32| {
            let set: SiteSet = (0..offers.len()).filter(|at| bits >> at & 1 == 1).collect();
            let inside = claims.iter().filter(|claim| claim.regions.iter().all(|at| set.contains(*at)));
            inside.map(|claim| claim.replicas).sum::<f64>()
                <= f64::from(set.sum(|at| targets[at] + offers[at].unmanaged)) + 1e-6
        };
        let has_minimums = total >= limits.min && regions().all(|(target, offer)| target >= offer.min);
        assert!(shortfall.is_some() || has_minimums && (1..1 << offers.len()).all(fits), "seed {seed}");
    }
}
