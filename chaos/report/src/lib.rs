//! The results of drills as JUnit and as an HTML page.
//!
//! The markup is in `templates/`. In reading order:
//! - `render`: keeps every text a text
//! - `junit`: verdicts as CI systems know them
//! - `page`: what the page shows of a drill; its `faults`, and its `plots` on one `axis`

mod axis;
mod faults;
mod junit;
mod page;
mod plots;
mod render;

pub use junit::junit;
pub use page::html;

#[cfg(test)]
mod tests;
