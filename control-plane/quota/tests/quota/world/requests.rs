//! Requests at edges: they take credit, wait for it, and end.

use super::{Edge, Event, MS, World};
use quota::wait::RETRY_AFTER_UNANSWERED;
use quota::{Credit, Request, Shortage, Wait};

/// A request that waits, and how its bucket knows it.
pub(super) struct Waiting {
    id: u64,
    request: Request,
    registered: Request,
}

impl World {
    pub(super) fn ask(&mut self, edge: usize, need: Credit) {
        if !self.edges[edge].alive {
            return;
        }
        self.look_at_clock(edge);
        let request = Request { arrived: self.now, need };
        if self.take(edge, request) {
            return;
        }
        self.next_request += 1;
        let (id, Edge { bucket, spec, waiting, .. }) = (self.next_request, &mut self.edges[edge]);
        waiting.push(Waiting { id, request, registered: bucket.add_waiting(request, spec) });
        self.wait(edge, id);
        self.edge_asks(edge, false);
    }

    /// Waiting requests try again, in any order.
    pub(super) fn serve(&mut self, edge: usize) {
        self.look_at_clock(edge);
        let mut waiting = std::mem::take(&mut self.edges[edge].waiting);
        self.rng.shuffle(&mut waiting);
        for waiting in waiting {
            if self.take(edge, waiting.request) {
                self.edges[edge].bucket.remove_waiting(waiting.registered);
            } else {
                self.edges[edge].waiting.push(waiting);
            }
        }
    }

    /// A request begins to wait, or has waited as long as it was told.
    pub(super) fn wait(&mut self, edge: usize, id: u64) {
        let Edge { bucket, contact, waiting, was_alone, spec, .. } = &mut self.edges[edge];
        let Some(at) = waiting.iter().position(|waiting| waiting.id == id) else { return };
        let Waiting { request, registered, .. } = waiting[at];
        let wait = Wait::decide([&*spec], contact, request.arrived, self.now);
        if let Wait::For(time) = wait {
            return self.push(time, Event::HasWaited { edge, id });
        }
        waiting.remove(at);
        bucket.remove_waiting(registered);
        let contact = contact.with_policy(self.on_stale);
        if wait == Wait::Alone && bucket.take_without_voters(request, spec, &contact, self.now).is_ok() {
            *was_alone = true;
            self.admit(edge, request);
        } else {
            self.refuse(edge, request);
            self.told = Some((None, RETRY_AFTER_UNANSWERED));
        }
        if self.edges[edge].bucket.can_serve_waiting() {
            self.serve(edge);
        }
    }

    pub(super) fn end(&mut self, edge: usize, need: Credit) {
        self.running -= need;
        self.edges[edge].bucket.end(need, 0, &self.spec);
        self.serve(edge);
        self.send_next(need);
    }

    /// Admits or refuses a request. Returns false if it has to wait.
    fn take(&mut self, edge: usize, request: Request) -> bool {
        let Edge { bucket, contact, was_alone, spec, .. } = &mut self.edges[edge];
        match bucket.take(request, spec, &contact.with_policy(self.on_stale), self.now) {
            Ok(()) => {
                *was_alone |= !contact.is_connected(self.now);
                self.admit(edge, request);
            }
            Err(Shortage::Ask) => return false,
            Err(Shortage::RetryAfter(wait)) => {
                self.told = Some((Some(bucket.left(spec)), wait));
                self.refuse(edge, request);
            }
            Err(Shortage::TooLarge) => self.refuse(edge, request),
        }
        true
    }

    fn refuse(&mut self, edge: usize, Request { arrived, need }: Request) {
        self.edges[edge].bucket.reject(need, &self.spec);
        self.refused.push((self.now, edge));
        self.waits.push(self.now - arrived);
        self.send_next(need);
    }

    fn admit(&mut self, edge: usize, Request { arrived, need }: Request) {
        self.admitted.push((self.now, edge, need));
        self.waits.push(self.now - arrived);
        if self.spec.is_concurrency() {
            self.running += need;
            self.most_running = self.most_running.max(self.running);
            let after = self.request_time / 2 + self.request_time.mul_f64(self.rng.f64());
            self.push(after, Event::Ends { edge, started: self.edges[edge].started, need });
        }
    }

    fn send_next(&mut self, need: Credit) {
        if let Some(pause) = self.next_request_within {
            let edge = self.rng.usize(0..self.edges.len());
            let pause = MS + pause.mul_f64(self.rng.f64());
            self.request(pause, edge, need);
        }
    }
}
