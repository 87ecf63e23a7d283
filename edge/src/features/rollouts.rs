//! What an edge sends by itself to compare versions: [`golden`] prompts and the cases of an [`evaluation`], each to a
//! [`target`], and [`shadow`] copies of clients' requests.

pub(crate) mod evaluation;
pub(crate) mod golden;
pub(crate) mod shadow;
pub(crate) mod target;
