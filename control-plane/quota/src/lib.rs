//! One limit over many edges, without a call to another process for each request.
//!
//! A limit of N per minute is a token bucket that is spread over processes. Its tokens are **credit**: N units are
//! issued each minute, and each is spent once.
//!
//! ```text
//! leader: central allocator ── issues half of each limit
//!    │ grants                  ▲ asks, returns
//! voters: one allocator each ─ issue the other half, their guaranteed shares
//!    │ grants                  ▲ asks, returns
//! edges: one local bucket for each limit ── requests take credit here, without waiting
//! ```
//!
//! A process may spend the credit that it holds without asking, and no two processes hold the same unit. So a limit
//! holds whatever is slow, cut off, restarted or dead, and whatever clocks say, as long as one rule is kept: *at every
//! instant, the rates at which credit is issued add up to no more than the limit*. Credit that gets lost admits less,
//! never more.
//!
//! The modules in reading order:
//!
//! - [`limit`]: what a limit is.
//! - [`token_bucket`]: credit that is issued as time passes.
//! - [`allocator`]: the buckets of a voter or the leader, and the clients that ask for their credit.
//! - [`local_bucket`]: the credit of an edge, from which requests take what they need.
//! - `standing`: the part of it that stays while a tenant pauses.
//! - [`wait`]: how long a request waits for credit.
//! - [`mirror`]: the voters' copies of small limits, for the next leader.
//! - [`shared_bucket`]: a bucket that the edges of a region share, if they have a store for it.
//! - [`contact`]: whether a voter answers an edge, and what the edge may do while none does.
//! - [`drawn`] and [`allowance`]: what is left of days and months, and what such an edge may spend of that.
//! - [`reserve`]: what the leader leaves of days and months for those edges.
//! - [`shares`] and [`holders`]: the share of each edge, and who may still rely on one.
//! - [`quorum`]: whether there can be a leader.
//!
//! # Who issues credit
//!
//! M is the number of voters.
//!
//! - The **central allocator**, at the leader of the group `metering`, issues half of each limit and grants it to the
//!   voters that need it. It opens empty when a leadership begins, except for small limits, and ends with it. Nothing
//!   of it is in the replicated log: what a former leader granted was issued by that one. It issues only while a
//!   majority has confirmed the leadership within 0.9 s, which is less than voters wait before they elect another
//!   leader, and nothing in its first 1.1 s, because some edges may not know yet that there is a leader.
//! - The **voters** issue the other half, 1/(2M) each: their guaranteed shares. A voter serves its own edges first.
//!   When others are short, the leader recalls the rest, but half of the share's bucket stays for the requests that
//!   arrive when another region is lost. So a region that is cut off continues, and a region that is lost takes no more
//!   than its share with it.
//! - A **single request that needs more than an eighth of the bucket** may need what is left everywhere, so the leader
//!   recalls everything, also that half. Voters that give it issue nothing for the next 0.5 s. Until then, and as long as they have not
//!   issued as much again, the central bucket may hold what they gave in addition to its own half. So there is never more
//!   than one bucket in all.
//! - **Edges** that a voter answers issue nothing. A local bucket is filled a few seconds ahead, up to an eighth of the
//!   limit's bucket. An edge asks for more when it runs low, or when a request finds too little. That is the only time
//!   that a request [waits](wait) for a limit. Credit for some requests stays for five minutes after the last one, unless
//!   it is recalled: voters pass the leader's recalls on.
//! - An **edge that no voter answers** issues its share of its voter's guaranteed share. It begins 2.5 s after the last
//!   message that it received; the voter stops issuing that part 2 s after the last message that the edge is known to
//!   have seen. No clock is compared with another. A share grows only after others are known to have shrunk, and is
//!   kept on disk. It comes from the first voter in the edge's list, wherever that is, or from one of its own region.
//!
//! Under a flood of a split limit, an allocator serves its clients in turn, however far away they are: one that was
//! told to retry keeps its place, unless it needs more than an eighth of the bucket.
//!
//! Buckets of split limits begin empty, except for tenants and keys that were created after the allocator opened. Nobody
//! else has issued their credit, so they have their whole burst at once, but not from a leader without a majority.
//!
//! The guaranteed shares are half of the limit and not all of it, so that the loss of one of three regions leaves five
//! sixths of it. The alternative, rates that are leased to regions in the replicated log, would cost two writes for
//! each move of traffic, and a lost region would keep its part until its lease ends.
//!
//! # Kinds of limits
//!
//! - **Small limits** ([`LimitSpec::is_split`] is false) are issued by the leader alone, and each request asks it,
//!   because parts of them would be too small for a request (`allocator/small.rs`). Under a flood, each edge gets its
//!   share of the demand (`allocator/turns.rs`). A new leader takes their levels over from the voters, and lends slots
//!   as soon as all voters have reported theirs (`allocator/succession.rs`).
//! - **Concurrent requests** take slots, which are lent and come back. An edge that is cut off starts nothing new in
//!   borrowed slots after 1 s, and the slots are lent to others 3 s after the cut was noticed.
//! - **Days and months** have an amount, which is drawn from the replicated ledger, a little ahead, and never returned
//!   to it. So the leader keeps what is left however long a tenant pauses, and passes it on when it is deposed. If a
//!   limit is lowered below what was drawn, it has what recorded usage leaves. The ledger tracks four million of them.
//!   Beyond that it drops the oldest and rebuilds them from recorded usage when they are drawn from again, so credit that
//!   was drawn but not yet reported as used is granted twice.
//!
//! # Without a leader
//!
//! The central half is issued nowhere then. What edges do depends on `on_stale` of the tenant's policy: `floor` keeps
//! to the shares, `open` admits everything, and `hold` issues twice the share *for as long as it is certain that there
//! is no leader*. All shares together are half of the limit, so twice the shares are all of it, and no agreement is
//! needed.
//!
//! Only refused connections make it certain: a voter listens before it votes, and for as long as it does. Silence may
//! as well be a cut, behind which others use all of the limit. An edge without credit dials the voters four times a
//! second. It counts once most of them have refused for 1.2 s, and until 1 s after the newest refused connection was
//! dialled. This does not rely on election time-outs, because a voter can win an election as soon as one more voter
//! listens.
//!
//! A voter without a leader for 3 s, which is longer than an election takes, sends its edges away until there is one
//! again: alone, edges may admit more than it can grant, and only there are small limits, days, budgets and concurrent
//! requests usable. Until then, requests that need the leader wait as long as they may, and are told to retry after
//! half a second.
//!
//! | Limit | With `hold` and certainly no leader, each edge has |
//! |---|---|
//! | per minute | 2s·N, in buckets of s·C, also where the limit is small; one request may always go below zero |
//! | concurrent requests | 2s·N slots, and one at least |
//! | per day or month | 2s of what was left. An edge whose voter has not told it that has 2s of what would use the limit up evenly |
//!
//! Shares do not follow the traffic. For that, every grant would have to carry a share for each limit and edge, and a
//! share may grow only after all others have shrunk. That is much machinery for tenants that are near a limit, in one
//! region, while the control plane is down; their policies can say `open`.
//!
//! # Bounds
//!
//! C is the bucket (N × `burst_seconds` / 60), E the edges that no voter answers, s their shares (1/(2M × edges of the
//! voter)), r the largest request. *Leaderless* means that it is certain that there is no leader.
//!
//! | Situation | Admitted at most, in any t minutes | At least |
//! |---|---|---|
//! | all reachable, whatever moves or dies | C + N·t | 99 % of N·t, where it is asked for; N/240 less for each request that needs more than C/8 |
//! | edges alone, split limit | C + N·t + Σ<sub>E</sub>(s·C + r) | s·N·t at each of them |
//! | edges alone, small limit | C + N·t·(1 + Σ<sub>E</sub> s) + Σ<sub>E</sub>(s·C + r) | s·N·t at each |
//! | no leader, for 3 s; then edges are alone | C + N·t | (live voters) × N·t/(2M) |
//! | all voters dead | C + N·t + Σ<sub>E</sub>(s·C + r) | N·t/2 over all edges, s·N·t at each |
//! | leaderless and `hold` | the same | N·t over all edges, 2s·N·t at each, whichever voters still live |
//! | concurrent requests | N, those still running at edges that are cut off or have handed over to a new process, and s·N (one at least) at each of these; leaderless and `hold`: 2s·N | |
//! | a day or month of N | N, also if all edges are alone, or some for up to 72 hours | N less what was unspent at a process that died: some 5 s of demand, at least N/256; if it was the leader, also R |
//!
//! R is the most that requests had reserved at the same time and did not use, since a leader last died. It is held
//! by the leader for the next requests, and lost with its process. A hundred concurrent requests that reserve 50,000
//! tokens each and use 1,000 leave 4.9 million there, half of a day of ten million.
//!
//! Beyond these bounds:
//!
//! - An edge that lives but is cut off from every voter for more than ten minutes continues to issue its share, while
//!   its voter gives that to others: + s·N·t for that time. So does an edge that was alone, until it has found its
//!   voter again, some seconds after the voter has restarted.
//! - An edge that is cut off may still spend the credit that it held, after its voter has issued as much again.
//! - If refusals are wrong (a firewall that resets connections, an address that a voter has left), the excess is s·N·t
//!   for each edge that is misled: N·t/2 if all are.
//! - Clocks matter only where a day or month begins. What is used while some clocks say yesterday and others today
//!   counts for one of the two. Credit that an edge holds when its day ends is lost, some seconds of its demand, and so
//!   is what was reserved and comes back later. What a deposed leader passes on across midnight counts for the new day.
//! - In the first minute after a whole control plane was started, buckets are still filling: the rate is there, a burst
//!   is not.
//! - Where edges share a bucket in Redis, they learn of each other's demand some tenths of a second late. For that long
//!   they may report less than the bucket holds, by at most what it is filled to: three seconds of demand, or an eighth
//!   of C for each edge. That is a burst, once; the rate is exact.
//!
//! `RHUMB_LONG=1 cargo nextest run -p rhumb-quota faults` checks the bounds in a simulated world of 5 regions with 3
//! edges each, under random cuts, kills, restarts and elections from 1,000 seeds.

pub mod allocator;
pub mod allowance;
pub mod contact;
pub mod drawn;
pub mod holders;
pub mod limit;
pub mod local_bucket;
pub mod mirror;
pub mod quorum;
pub mod reserve;
pub mod shared_bucket;
pub mod shares;
mod standing;
pub mod token_bucket;
pub mod wait;

pub use allocator::{Allocator, Ask, ClientId, Grant, Issuer, Message, Receipt, Report};
pub use contact::{Contact, Share};
pub use limit::{Kind, LimitId, LimitSpec, Subject, Window};
pub use local_bucket::{LocalBucket, Request, Shortage};
pub use mirror::{Levels, Unlisted};
pub use quorum::Quorum;
pub use shared_bucket::Reading;
pub use shares::Shares;
pub use wait::Wait;

/// Credit in millionths of a request or token. It is signed, because an estimate that was too low leaves a debt.
pub type Credit = i64;

/// One request or one token.
pub const UNIT: Credit = types::CREDIT_PER_TOKEN.cast_signed();

/// `count` requests or tokens as credit.
pub fn units(count: u64) -> Credit {
    Credit::try_from(count).unwrap_or(CREDIT_MAX).saturating_mul(UNIT).min(CREDIT_MAX)
}

/// A sum of several of these does not overflow.
pub const CREDIT_MAX: Credit = Credit::MAX / 16;
