//! Converts audio, speech, images and video to tokens at fixed rates, so that limits and the ledger need no other unit. The
//! size of a request says little about them, because its client chooses the codec.

mod audio;

use openai::BadRequest;
use openai::multipart::{self, Form};
use openai::pass_through::VOICES;
use openai::reply::Measures;
use serde::Deserialize;
use serde_json::Value;
use types::money::{PIXELS_PER_TOKEN, TOKENS_PER_SECOND, USUAL_IMAGE_PIXELS};

/// The work that a request asks for.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Work {
    /// As long as its file says.
    Audio {
        seconds: f64,
    },
    Speech {
        characters: u64,
    },
    /// Images, or the frames of a video.
    Images {
        prompt_tokens: u64,
        count: u64,
        pixels: u64,
    },
    /// It needs no GPU.
    Nothing,
}

/// The fields of a request that say how much it asks for. Those of a form are strings.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Fields {
    input: Value,
    prompt: Value,
    n: Value,
    size: Value,
    width: Value,
    height: Value,
    seconds: Value,
    fps: Value,
    num_frames: Value,
    num_outputs_per_prompt: Value,
}

impl Work {
    /// `None` for the endpoints that servers count in tokens. `file_bytes` are those of the whole body.
    pub fn read(
        path: &str,
        content_type: &str,
        body: &[u8],
        file_bytes: usize,
    ) -> Result<Option<Self>, BadRequest> {
        let form = || multipart::is_form(content_type).then(|| Form::parse(content_type, body)).transpose();
        Ok(Some(match path {
            "/tokenize" | VOICES => Self::Nothing,
            "/v1/audio/transcriptions" | "/v1/audio/translations" => {
                let file = form()?.map(|form| form.bytes("file")).transpose()?.flatten();
                Self::Audio { seconds: audio::seconds(file.unwrap_or(body)) }
            }
            "/v1/audio/speech" => {
                Self::Speech { characters: characters(&Fields::read(form()?, body)?.input) }
            }
            _ if path.starts_with("/v1/images/") || path.starts_with("/v1/videos/") => {
                let form = form()?;
                let is_file =
                    |(name, _): &&(&str, &[u8])| FILE_FIELDS.iter().any(|start| name.starts_with(start));
                let files = form
                    .as_ref()
                    .map_or(usize::from(file_bytes > 0), |it| it.0.iter().filter(is_file).count());
                Fields::read(form, body)?.images(path.starts_with("/v1/videos/"), files as u64)
            }
            _ => return Ok(None),
        }))
    }

    /// Its input and output tokens, by what the response has said so far.
    pub fn tokens(self, said: &Measures) -> (u64, u64) {
        match self {
            Self::Audio { seconds } => {
                // vLLM rounds up, which would make the padding of a codec cost a whole second.
                let is_rounded = |whole: &f64| {
                    (whole - 1.0 - PADDING_SECONDS..=whole + PADDING_SECONDS).contains(&seconds)
                };
                let seconds =
                    said.duration.or(said.seconds.filter(|whole| !is_rounded(whole))).unwrap_or(seconds);
                (((seconds * TOKENS_PER_SECOND as f64).round() as u64).clamp(1, TOKENS_MAX), 0)
            }
            Self::Speech { characters } => (characters, 0),
            Self::Images { .. } if said.has_error && said.results == 0 => (0, 0),
            Self::Images { prompt_tokens, count, pixels } => {
                let count = if said.results > 0 { said.results } else { count };
                let pixels = said.size.as_deref().and_then(area).unwrap_or(pixels);
                (prompt_tokens, count.saturating_mul(pixels.div_ceil(PIXELS_PER_TOKEN)).min(TOKENS_MAX))
            }
            Self::Nothing => (0, 0),
        }
    }
}

impl Fields {
    fn read(form: Option<Form<'_>>, body: &[u8]) -> Result<Self, BadRequest> {
        let Some(form) = form else { return openai::error::parse(body) };
        let text = |name| Ok(form.bytes(name)?.map(String::from_utf8_lossy).into());
        Ok(Self {
            input: text("input")?,
            prompt: text("prompt")?,
            n: text("n")?,
            size: text("size")?,
            width: text("width")?,
            height: text("height")?,
            seconds: text("seconds")?,
            fps: text("fps")?,
            num_frames: text("num_frames")?,
            num_outputs_per_prompt: text("num_outputs_per_prompt")?,
        })
    }

    fn images(&self, is_video: bool, files: u64) -> Work {
        let sides =
            number(&self.width).zip(number(&self.height)).map(|(width, height)| (width * height) as u64);
        let pixels =
            self.size.as_str().and_then(area).max(sides.filter(|_| is_video)).unwrap_or(USUAL_IMAGE_PIXELS);
        let frames = number(&self.seconds).unwrap_or(VIDEO_SECONDS) * number(&self.fps).unwrap_or(VIDEO_FPS);
        let count = if is_video {
            number(&self.num_frames).unwrap_or(frames) * number(&self.num_outputs_per_prompt).unwrap_or(1.0)
        } else {
            number(&self.n).unwrap_or(1.0)
        };
        let prompt_tokens = TEMPLATE_TOKENS
            + characters(&self.prompt).div_ceil(CHARACTERS_PER_TOKEN)
            + files * TOKENS_PER_FILE;
        Work::Images { prompt_tokens, count: count.ceil() as u64, pixels }
    }
}

fn number(value: &Value) -> Option<f64> {
    value
        .as_f64()
        .or_else(|| value.as_str()?.trim().replace('_', "").parse().ok())
        .filter(|number| *number > 0.0)
}

fn characters(text: &Value) -> u64 {
    match text {
        Value::Null => 0,
        Value::String(text) => text.chars().count() as u64,
        other => other.to_string().len() as u64,
    }
}

/// The pixels of a size such as `1024x1024`.
fn area(size: &str) -> Option<u64> {
    let (width, height) = size.split_once(['x', 'X', '*'])?;
    Some(width.trim().parse::<u64>().ok()?.saturating_mul(height.trim().parse().ok()?))
        .filter(|area| *area > 0)
}

const FILE_FIELDS: [&str; 3] = ["image", "mask", "input_reference"];
/// About what models that count them take for an image in a prompt.
const TOKENS_PER_FILE: u64 = 1024;
/// No prompt is free, since the budget for retries counts its tokens.
const TEMPLATE_TOKENS: u64 = 8;
const CHARACTERS_PER_TOKEN: u64 = 4;
/// The defaults of OpenAI and of vLLM-Omni.
const VIDEO_SECONDS: f64 = 4.0;
const VIDEO_FPS: f64 = 24.0;
/// Encoders add up to this much silence, which decoders may or may not remove.
const PADDING_SECONDS: f64 = 0.2;
/// Larger counts are wrong, and would distort all sums.
const TOKENS_MAX: u64 = 1_000_000_000;

#[cfg(test)]
mod tests;
