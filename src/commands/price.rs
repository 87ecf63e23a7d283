//! `rhumb model price`: the price of a model's tokens.

use crate::commands::{ClusterOptions, change};
use clap::Args;
use terminal::say;
use types::{ModelName, Money, PerMillion, Price as Intent};

#[derive(Debug, Args)]
pub struct Price {
    /// Name of the model in the API
    name: ModelName,
    /// Price of a million prompt tokens, such as 0.15
    #[arg(long, value_name = "AMOUNT", allow_negative_numbers = true, required_unless_present_any = INSTEAD)]
    input: Option<PerMillion>,
    /// Price of a million prompt tokens that were in a cache [default: as --input]
    #[arg(long, value_name = "AMOUNT", allow_negative_numbers = true)]
    cached_input: Option<PerMillion>,
    /// Price of a million output tokens, such as 0.60
    #[arg(long, value_name = "AMOUNT", allow_negative_numbers = true, required_unless_present_any = INSTEAD)]
    output: Option<PerMillion>,
    /// Price of a minute of audio that is transcribed, in place of --input
    #[arg(long, value_name = "AMOUNT", allow_negative_numbers = true, conflicts_with_all = ["input", "per_million_characters"])]
    per_minute: Option<Money>,
    /// Price of a million characters that are spoken, in place of --input
    #[arg(long, value_name = "AMOUNT", allow_negative_numbers = true, conflicts_with = "input")]
    per_million_characters: Option<PerMillion>,
    /// Price of an image or a frame of 1024x1024 pixels, in place of --output
    #[arg(long, value_name = "AMOUNT", allow_negative_numbers = true, conflicts_with = "output")]
    per_image: Option<Money>,
    /// Make the model free
    #[arg(long, conflicts_with_all = ["input", "cached_input", "output", "per_minute", "per_million_characters", "per_image"])]
    no_price: bool,
    /// Name or digest of the version [default: the deployed one, or the only one]
    #[arg(long)]
    version: Option<String>,
    #[command(flatten)]
    at: ClusterOptions,
}

impl Price {
    pub async fn run(self) -> anyhow::Result<()> {
        let cluster = self.at.connect().await?;
        let version = operator::version::resolve(&cluster, &self.name, self.version.as_deref()).await?;
        let (plan, mut priced) = operator::price::plan(&cluster, &self.name, version, self.price()).await?;
        if plan.is_empty() {
            say!("nothing to do: version/{} is up to date", priced.version);
        } else {
            say!("{plan}");
            priced.revision = change::write(&cluster, &plan).await?;
            say!("changed at revision {}; past usage keeps its price", priced.revision);
        }
        self.at.output.print(&priced, String::new)
    }

    fn price(&self) -> Option<Intent> {
        let input =
            self.input.or(self.per_million_characters).or(self.per_minute.map(PerMillion::per_minute));
        let output = self.output.or(self.per_image.map(PerMillion::per_image));
        let (input, output) = (input.unwrap_or_default(), output.unwrap_or_default());
        (!self.no_price).then(|| Intent { input, cached_input: self.cached_input.unwrap_or(input), output })
    }
}

/// With one of these, a price that is not given is zero.
const INSTEAD: [&str; 4] = ["no_price", "per_minute", "per_million_characters", "per_image"];

/// Prices per million tokens: prompt, cached prompt, output.
pub fn render(price: Option<&Intent>) -> String {
    price.map_or("none".to_owned(), |Intent { input, cached_input, output }| {
        format!("{input} / {cached_input} / {output}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(words: &str) -> Result<Price, clap::Error> {
        crate::commands::parse(&format!("m {words}"))
    }

    #[test]
    fn a_price_is_complete_or_removed() {
        let price = line("--input 0.15 --output 0.60").unwrap().price();
        assert_eq!(render(price.as_ref()), "0.15 / 0.15 / 0.6");
        let price = line("--input 0.15 --cached-input 0.075 --output 0.60").unwrap().price();
        assert_eq!(render(price.as_ref()), "0.15 / 0.075 / 0.6");
        let cost =
            |words, input, output| line(words).unwrap().price().unwrap().cost(input, 0, output).to_string();
        assert_eq!(
            [cost("--per-minute 0.006", 3_000, 9), cost("--per-image 0.04", 9, 4_096)],
            ["0.006", "0.04"]
        );
        assert_eq!(line("--no-price").unwrap().price(), None);
        for wrong in ["", "--input 0.15", "--cached-input 1", "--input 1 --output 1 --no-price"] {
            assert_eq!(line(wrong).unwrap_err().exit_code(), 2, "{wrong}");
        }
        let places = line("--input 0.0000001 --output 1").unwrap_err().to_string();
        assert!(places.contains("'--input <AMOUNT>': at most 6 decimal places"), "{places}");
    }
}
