//! Joins the deployments with one `model_name` into a model, with one price and one timeout.

use crate::Sections;
use crate::deployment::Deployment;
use crate::omission::{Effect, Reason};
use crate::setting::{Setting, strongest};
use crate::variables::Variables;
use std::collections::{BTreeMap, BTreeSet};
use types::{ModelName, PerMillion, Price};

pub(crate) struct ImportedModel<'a> {
    /// Its name in LiteLLM.
    pub(crate) group: &'a str,
    pub(crate) name: ModelName,
    pub(crate) deployments: Vec<&'a Deployment<'a>>,
    pub(crate) price: Option<Price>,
    pub(crate) first_token_seconds: Option<u32>,
    pub(crate) fallbacks: Vec<ModelName>,
    pub(crate) long_context: Option<ModelName>,
}

/// The name in Rhumb for each `model_name`.
pub(crate) type ModelNames<'a> = BTreeMap<&'a str, ModelName>;

pub(crate) fn names<'a>(models: &[ImportedModel<'a>]) -> ModelNames<'a> {
    models.iter().map(|model| (model.group, model.name.clone())).collect()
}

pub(crate) fn from_deployments<'a>(
    deployments: &'a [Deployment<'a>],
    sections: &Sections<'a>,
    variables: &Variables<'a>,
) -> Vec<ImportedModel<'a>> {
    let mut groups: Vec<Vec<&Deployment<'_>>> = Vec::new();
    let mut places = BTreeMap::new();
    for deployment in deployments {
        let at = *places.entry(deployment.group).or_insert(groups.len());
        if at == groups.len() {
            groups.push(Vec::new());
        }
        groups[at].push(deployment);
    }
    // A name that is valid stays, so the others must avoid it.
    let mut taken = UniqueNames::new(places.keys().copied(), '-');
    let timeouts =
        [sections.router("stream_timeout"), sections.router("timeout"), sections.library("request_timeout")];
    let default_seconds = seconds(strongest(timeouts), variables);
    let model = |deployments: Vec<&'a Deployment<'a>>| {
        let timeouts = deployments.iter().filter_map(|it| {
            let own = strongest([it.parameter("stream_timeout"), it.parameter("timeout")]);
            seconds(own, variables).or(default_seconds)
        });
        ImportedModel {
            group: deployments[0].group,
            name: name(deployments[0], &mut taken),
            price: common_price(&deployments, variables),
            first_token_seconds: timeouts.max(),
            fallbacks: Vec::new(),
            long_context: None,
            deployments,
        }
    };
    groups.into_iter().map(model).collect()
}

/// Gives names that are taken a number.
pub(crate) struct UniqueNames {
    taken: BTreeSet<String>,
    last_numbers: BTreeMap<String, usize>,
    separator: char,
}

impl UniqueNames {
    pub(crate) fn new<'a>(taken: impl IntoIterator<Item = &'a str>, separator: char) -> Self {
        Self {
            taken: taken.into_iter().map(str::to_owned).collect(),
            last_numbers: BTreeMap::new(),
            separator,
        }
    }

    /// `wanted` is ASCII. It is cut so that the result has at most `bytes_max`.
    pub(crate) fn take(&mut self, wanted: &str, bytes_max: usize) -> String {
        let cut = |bytes: usize| wanted[..wanted.len().min(bytes)].trim_end_matches(self.separator);
        let mut name = cut(bytes_max).to_owned();
        let number = self.last_numbers.entry(name.clone()).or_insert(1);
        while !self.taken.insert(name.clone()) {
            *number += 1;
            let suffix = format!("{}{number}", self.separator);
            name = format!("{}{suffix}", cut(bytes_max - suffix.len()));
        }
        name
    }
}

fn name(deployment: &Deployment<'_>, taken: &mut UniqueNames) -> ModelName {
    if let Ok(name) = deployment.group.parse() {
        return name;
    }
    let words =
        deployment.group.split(|letter: char| !letter.is_ascii_alphanumeric() && !"._:/".contains(letter));
    let joined = Vec::from_iter(words.filter(|word| !word.is_empty())).join("-");
    let wanted = joined.trim_start_matches(|letter: char| !letter.is_ascii_alphanumeric());
    let name = taken.take(if wanted.is_empty() { "model" } else { wanted }, NAME_BYTES_MAX);
    let name: ModelName = name.parse().expect("it has only the letters of a name, and is short enough");
    deployment.entry.note(Effect::Changed, Reason::Renamed { name: name.clone() });
    name
}

fn seconds<'a>(timeout: Option<&'a Setting>, variables: &Variables<'a>) -> Option<u32> {
    let timeout = timeout?;
    let number = variables.number(timeout).filter(|number| *number > 0.0)?;
    let seconds = (number.ceil() as u32).min(FIRST_TOKEN_SECONDS_MAX);
    timeout.change(Reason::FirstToken { seconds });
    Some(seconds)
}

fn common_price<'a>(deployments: &[&Deployment<'a>], variables: &Variables<'a>) -> Option<Price> {
    let prices = Vec::from_iter(deployments.iter().map(|it| price(it, variables)));
    let (first, setting) = prices.iter().flatten().next().copied()?;
    for price in &prices {
        match price {
            None => setting.change(Reason::SharedPrice),
            Some((other, setting)) if *other != first => setting.leave_out(Reason::OtherPrice),
            Some(_) => {}
        }
    }
    Some(first)
}

/// The price of a deployment, and the setting that stands for it in the list.
fn price<'a>(deployment: &Deployment<'a>, variables: &Variables<'a>) -> Option<(Price, &'a Setting)> {
    let read = |key, most| {
        let setting = deployment.anywhere(key)?;
        Some((rate(setting, most, variables)?, setting))
    };
    let input = read(INPUT, PerMillion::MOST);
    let output = read(OUTPUT, PerMillion::MOST);
    let (_, setting) = input.or(output)?;
    for (field, rate) in [(INPUT, input), (OUTPUT, output)] {
        if rate.is_none() {
            setting.change(Reason::HalfPrice { field });
        }
    }
    let [input, output] = [input, output].map(|it| it.map(|(rate, _)| rate).unwrap_or_default());
    let cached_input = read("cache_read_input_token_cost", input).map_or(input, |(rate, _)| rate);
    Some((Price { input, cached_input, output }, setting))
}

fn rate<'a>(setting: &'a Setting, most: PerMillion, variables: &Variables<'a>) -> Option<PerMillion> {
    let picos = variables.number(setting)? * 1e12;
    let rate = PerMillion(picos.round() as u64);
    if rate > most {
        setting.leave_out(Reason::PriceTooHigh);
        return None;
    }
    // The margin is for the error of floats.
    if (picos - picos.round()).abs() > picos * 1e-12 {
        setting.change(Reason::RoundedPrice);
    }
    setting.carry();
    Some(rate)
}

const INPUT: &str = "input_cost_per_token";
const OUTPUT: &str = "output_cost_per_token";
/// The most that voters accept.
const FIRST_TOKEN_SECONDS_MAX: u32 = 600;
const NAME_BYTES_MAX: usize = 128;
