//! For tests: a directory with files of the right format and little content.

use std::path::Path;

pub fn write(directory: &Path) {
    std::fs::create_dir_all(directory).unwrap();
    for (name, content) in files() {
        std::fs::write(directory.join(name), content).unwrap();
    }
}

pub fn files() -> Vec<(&'static str, Vec<u8>)> {
    let config = r#"{"model_type":"llama","vocab_size":10,"hidden_size":8,"intermediate_size":8,
        "num_hidden_layers":1,"num_attention_heads":2,"max_position_embeddings":16,"rms_norm_eps":1e-5}"#;
    vec![
        ("config.json", config.as_bytes().to_vec()),
        ("tokenizer.json", b"{}".to_vec()),
        ("tokenizer_config.json", b"{}".to_vec()),
        ("model.safetensors", weights()),
    ]
}

/// A safetensors file with one tensor: the length of the header, the header, the numbers.
fn weights() -> Vec<u8> {
    let header = r#"{"model.embed_tokens.weight":{"dtype":"F32","shape":[10,8],"data_offsets":[0,320]}}"#;
    let mut file = (header.len() as u64).to_le_bytes().to_vec();
    file.extend(header.as_bytes());
    file.extend([0; 320]);
    file
}
