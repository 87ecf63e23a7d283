//! Reads the value of `--provider-price`.

use anyhow::{Context, bail};
use types::{PerMillion, Price, RegionName};

/// `None` for `REGION=none`.
pub(super) fn parse(text: &str) -> anyhow::Result<(RegionName, Option<Price>)> {
    let (region, prices) = text.split_once('=').context(SHAPE)?;
    if prices == "none" {
        return Ok((region.parse()?, None));
    }
    let prices: Vec<PerMillion> = prices.split('/').map(str::parse).collect::<Result<_, _>>()?;
    let price = match prices[..] {
        [input, output] => Price { input, cached_input: input, output },
        [input, cached_input, output] => Price { input, cached_input, output },
        _ => bail!(SHAPE),
    };
    Ok((region.parse()?, Some(price)))
}

const SHAPE: &str = "must be a region and the prices of input and output, such as openai=2.50/10";
