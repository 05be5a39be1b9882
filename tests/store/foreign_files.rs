//! Tests that a node deletes only files that it created.

use std::{fs, path::Path};

use crate::support::nodes::Nodes;

fn create(file: &Path) {
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(file, "data").unwrap();
}

#[tokio::test]
async fn a_start_removes_only_its_own_leftovers() {
    let own = [
        "incoming/incoming-3.new",
        "group-0/state-2/LOG",
        "group-0/saving-0/LOG",
        "group-0/saving-1.tmp/LOG",
        "group-0/snapshot.installed.new",
    ];
    let foreign = [
        "incoming/orders.csv",
        "incoming/incoming-orders.new",
        "incoming/incoming-4.new/orders.csv",
        "group-0/state-1.bak/LOG",
        "group-0/state-02/LOG",
        "group-0/state-2024/LOG",
        "group-0/saving-plans/a",
        "group-0/notes.new",
    ];
    let mut nodes = Nodes::new();
    nodes.found(&[1]).await;
    nodes.kill(1).await;
    let home = nodes.data_dir(1);
    for file in own.iter().chain(&foreign) {
        create(&home.join(file));
    }
    nodes.start(1);
    nodes.until_ready(1).await;
    for file in own {
        assert!(!home.join(file).exists(), "{file}");
    }
    for file in foreign {
        assert!(home.join(file).exists(), "{file}");
    }
}

#[tokio::test]
async fn a_foreign_folder_does_not_become_a_group() {
    let mut nodes = Nodes::new();
    nodes.settings = "groups: 2\n".into();
    nodes.place(1).await;
    nodes.configure(1, &[1], "ferry");
    let file = nodes.data_dir(1).join("group-1/snapshot.new");
    create(&file);
    nodes.start(1);
    assert!(!nodes.ended(1).await.success());
    assert!(nodes.said(1).contains("no HEADER"));
    assert!(file.exists());
}
