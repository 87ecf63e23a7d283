//! The whole engine: compared with Hugging Face, with itself, over HTTP, and with damaged models. Needs no network and
//! no accelerator.

mod built_in;
mod client;
mod encoders;
mod golden;
mod heads;
mod invariance;
mod prefix_cache;
mod resume;
mod schemas;
mod server;
mod settings;
mod start;
mod tiny;
mod tools;

#[tokio::test]
async fn a_panic_of_the_step_loop_is_noticed() {
    let ended = crate::spawn_step_loop(|| panic!("on purpose")).unwrap();
    assert!(ended.await.is_err());
}
