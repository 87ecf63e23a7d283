//! Connects the admin API to the voter that serves it. Neither package knows the other.

use crate::built_in_drills::DRILLS;
use admin_api::{AccessControl, Setup};
use control_plane::{Api, ApiHost};
use futures_util::future::BoxFuture;
use identity::Name;
use operator::status::Finding;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use types::UnixMs;
use types::access::Level;

pub const API: Api = Api { serve, link: admin_api::link, observe };

fn observe(voters: client::Operator) -> BoxFuture<'static, Vec<Finding>> {
    operator::status::observe(operator::Cluster::new(voters))
}

fn serve(host: ApiHost, stop: CancellationToken) -> BoxFuture<'static, ()> {
    let ApiHost { settings, config, certificate, raft, access_control, dialer, others, authority, responses } =
        host;
    let listed = config.voters.into_iter().find(|voter| voter.id == config.id).map(|voter| voter.address);
    let (console, listen, access_control) =
        (config.console, config.listen, Box::new(VoterAccessControl(access_control)));
    let setup = Setup {
        settings,
        console,
        drills: &DRILLS,
        certificate,
        listen,
        listed,
        raft,
        access_control,
        dialer,
        others,
        authority,
        responses,
    };
    admin_api::run(setup, stop)
}

struct VoterAccessControl(control_plane::AccessControl);

impl AccessControl for VoterAccessControl {
    fn level(&self, caller: &Name) -> Result<Option<Level>, String> {
        self.0.level(caller).map_err(|status| status.message().to_owned())
    }

    fn refused(&self, caller: &Name, why: &str) {
        self.0.refused(caller, why);
    }

    fn record(&self, caller: Name, what: String) -> JoinHandle<()> {
        self.0.record_in_background(caller, what)
    }

    fn sign_out(&self, person: Name, session: UnixMs) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            self.0.sign_out(&person, session).await.map_err(|status| status.message().to_owned())
        })
    }
}
