//! Stands in for the export in builds without it. An edge that is configured to export does not start in such a build.

use crate::base::config::{Config, NotBuilt};
use crate::base::metrics::UsageMetrics;
use std::sync::Arc;
use usage::{EdgeId, UsageLog};

pub(crate) struct Destinations;

pub(crate) enum Export {}

impl Destinations {
    pub(crate) fn open(_: &Config) -> Result<Self, NotBuilt> {
        Ok(Self)
    }

    pub(crate) fn start<F>(&self, _: &Arc<UsageLog>, _: &EdgeId, _: F) -> Vec<Export> {
        Vec::new()
    }
}

impl Export {
    pub(crate) fn to(&self) -> &'static str {
        match *self {}
    }

    pub(crate) fn durable(&self) -> u64 {
        match *self {}
    }

    pub(crate) fn measure(&mut self, _: &UsageMetrics) {
        match *self {}
    }

    pub(crate) async fn ended(&mut self) {
        match *self {}
    }
}
