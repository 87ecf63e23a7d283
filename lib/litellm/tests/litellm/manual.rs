use crate::world::import;

#[test]
fn the_example_prints_what_the_manual_shows() {
    let page = include_str!("../../../../docs/tasks/from-litellm.md");
    let block =
        |language| page.split_once(&format!("```{language}\n")).unwrap().1.split_once("```").unwrap().0;
    let imported = import(block("yaml"));
    assert_eq!(imported.report(), block("text"));
    assert_eq!(imported.file, block("toml"));
}
