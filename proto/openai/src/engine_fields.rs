//! The fields that engines accept from their routers and operators. From a client they could stop an engine, read or evict
//! another tenant's cache, choose an adapter that its key may not use, or run code.
//!
//! `tests/engines/test_fields.py` compares this with the source of the pinned engines.

use crate::error::BadRequest;

/// Some servers accept any case.
pub(crate) fn is_reserved(name: &[u8]) -> bool {
    let is_usual =
        matches!(name, b"model" | b"stream" | b"stream_options" | b"max_tokens" | b"temperature" | b"tools");
    !is_usual && RESERVED.iter().any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
}

/// Whether engines read reserved fields inside of this one too.
pub(crate) fn holds_fields(name: &[u8]) -> bool {
    name.len() >= "extra_body".len()
        && HOLDERS.iter().any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
}

/// The error for a request with this field.
pub fn rejection(name: String) -> BadRequest {
    BadRequest::not_offered(
        name,
        "it is meant for routers; an operator can allow it with `rhumb tenant set --engine-fields`",
    )
}

const HOLDERS: [&str; 7] = [
    "vllm_xargs",
    "extra_body",
    "extra_params",
    "extra_args",
    "chat_template_kwargs",
    // vLLM-Omni reads these without declaring them.
    "sampling_params_list",
    "additional_information",
];
const RESERVED: [&str; 31] = [
    // Transfers of the KV cache between servers
    "kv_transfer_params",
    "ec_transfer_params",
    "kv_cache_report_mode",
    "bootstrap_host",
    "bootstrap_port",
    "bootstrap_room",
    "bootstrap_pair_key",
    "disaggregated_params",
    // The choice of a worker, a slot or a cache
    "routed_dp_rank",
    "disagg_prefill_dp_rank",
    "data_parallel_rank",
    "decode_tp_size",
    "nvext",
    "id_slot",
    "session_params",
    "extra_key",
    "rid",
    // Other weights
    "lora",
    "lora_path",
    "lora_id",
    "lora_request",
    "frame_interpolation_model_path",
    // Code, and prompts that the edge does not see
    "custom_logit_processor",
    "chat_template",
    "input_ids",
    // Settings of the operator
    "custom_labels",
    "watermark",
    "watermarking",
    "generator_device",
    "vae_use_slicing",
    "vae_use_tiling",
];
