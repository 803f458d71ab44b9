//! Runs the commands of `docs/operations/kubernetes.md`, and checks their output.

use crate::harness::{install_operator, shell};

#[test]
#[ignore = "nightly"]
fn the_commands_of_the_manual_work_as_written() {
    install_operator();
    let home = tempfile::tempdir().unwrap();
    // The commands write files, and name those of the repository.
    let enter = format!("ln -sf \"$PWD/deploy\" {0:?}; cd {0:?}; mks() {{ \"$MKS_BIN\" \"$@\"; }}", home.path());
    let page = shell("cat docs/operations/kubernetes.md");
    let blocks = page.split("```console\n").skip(1).map(|rest| rest.split_once("```").unwrap().0);
    // A trailing backslash continues a command. The lines after a command are its expected output.
    let commands = blocks.flat_map(|block| block.split("$ ").skip(1));
    let commands: Vec<_> = commands.filter(|command| !command.starts_with("./dev")).collect();
    assert!(!commands.is_empty(), "the page has no commands");
    for command in commands {
        let command = command.replace("\\\n", "");
        let (command, expected) = command.split_once('\n').unwrap();
        let output = shell(&format!("{enter}; {command}"));
        println!("$ {command}\n{output}");
        assert!(output.contains(expected.trim()), "it should print {expected}");
    }
    // The last example needs no operator.
    shell(
        "kubectl rollout status statefulset/store --timeout 5m; kubectl exec service/store -- mks put greeting hello",
    );
    shell("kubectl delete -f deploy/kubernetes/three-nodes.yaml");
}
