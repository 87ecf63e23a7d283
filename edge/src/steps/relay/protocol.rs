//! The three ways in which an edge talks to a server.

use super::pass_through::relay_pass_through;
use super::realtime::{RealtimeRequest, relay_realtime};
use super::relay_chat;
use super::screen::MaybeScreen;
use crate::base::refusal::stop::Stop;
use crate::steps::attempts::Attempts;
use crate::steps::attempts::attempt::pass_through::PassThroughRequest;
use crate::steps::recipient::Recipient;
use crate::steps::record::Record;

pub(crate) enum Protocol<'a> {
    /// A chat or a completion. The edge reads its events, and can resume them.
    Chat,
    PassThrough(Box<PassThroughRequest>),
    Realtime(Box<RealtimeRequest<'a>>),
}

impl Protocol<'_> {
    /// Makes attempts until one begins a response, and relays that.
    pub(crate) async fn relay(
        &mut self,
        recipient: &mut Recipient<'_>,
        attempts: &mut Attempts<'_>,
        screen: MaybeScreen<'_>,
        record: &mut Record<'_>,
    ) -> Result<(), Stop> {
        // The others are boxed, so that streams of chats do not reserve space for them.
        match self {
            Self::Chat => relay_chat(recipient, attempts, screen, record).await,
            Self::PassThrough(request) => {
                Box::pin(relay_pass_through(recipient, attempts, request, screen, record)).await
            }
            Self::Realtime(request) => Box::pin(relay_realtime(recipient, attempts, request, record)).await,
        }
    }
}
