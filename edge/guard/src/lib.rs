//! Decides which text a guard checks, what of it is masked, and what of a response may be sent. Pure: the edge asks the
//! models.
//!
//! | | |
//! |---|---|
//! | rules | A guard's [`rules`], some of which are [`ready`], become [`patterns`]. They read text after [`fold`]. |
//! | requests | A [`source`] has items, and those have [`parts`]. [`search`] finds and masks their matches. |
//! | responses | A [`response`] waits in a [`hold`] until it is checked, and passes the [`masker`]. So does the text of [`images`]. |
//! | masks | Matches become [`placeholders`], in a way that keeps [`json_text`] valid. |
//! | models | They get a [`prompt`] in [`pieces`], through a [`queue`]. [`dialect`] writes the call and reads its [`verdict`]. A [`canary`] tests them. |
//! | clients | [`moderation`] writes verdicts for them. |

mod call_numbers;
pub mod canary;
pub mod dialect;
mod fold;
pub mod hold;
pub mod images;
mod json_text;
mod masker;
pub mod moderation;
mod parts;
pub mod patterns;
pub mod pieces;
pub mod placeholders;
pub mod prompt;
pub mod queue;
mod ready;
pub mod response;
pub mod rules;
pub mod search;
pub mod source;
pub mod verdict;
