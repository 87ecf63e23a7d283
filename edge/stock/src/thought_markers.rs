//! The markers that models write around their thoughts, and that a server's reasoning parser takes out of the text.

/// The marker that begins thoughts, and the one that ends them.
pub(crate) struct ThoughtMarkers {
    pub(crate) opening: &'static str,
    pub(crate) closing: &'static str,
}

/// Those of most models. The probe shows whether a server's parser knows them.
pub(crate) const THINK: ThoughtMarkers = ThoughtMarkers { opening: "<think>", closing: "</think>" };

/// Those of most models, of Mistral, of Kimi and of Seed.
pub(crate) const KNOWN: [ThoughtMarkers; 4] = [
    THINK,
    ThoughtMarkers { opening: "[THINK]", closing: "[/THINK]" },
    ThoughtMarkers { opening: "◁think▷", closing: "◁/think▷" },
    ThoughtMarkers { opening: "<seed:think>", closing: "</seed:think>" },
];

/// Whether a text has one of them. Either counts, because many templates put the opening one into the prompt.
pub(crate) fn occur_in(text: &str) -> bool {
    KNOWN.iter().any(|markers| text.contains(markers.opening) || text.contains(markers.closing))
}
