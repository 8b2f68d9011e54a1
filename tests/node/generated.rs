//! The Python client that openapi-python-client generates from `/openapi.json`. `.ci/run` installs the generator.

use std::process::Command;

use crate::node::real_clients::{is_installed, runs};
use crate::process::{Node, output, scratch};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

#[test]
fn a_generated_python_client_puts_gets_pages_and_decodes_errors() {
    let programs = format!("{ROOT}/target/openapi-venv/bin");
    let generator = format!("{programs}/openapi-python-client");
    if !is_installed(&generator, runs(&generator, &["--version"])) {
        return;
    }
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let run = |program: &str, arguments: &[&str]| {
        let mut command = Command::new(program);
        command.args(arguments).current_dir(dir.path()).env_clear();
        command.envs([("PATH", &*format!("{programs}:/usr/bin:/bin")), ("PYTHONPATH", ".")]);
        output(&mut command).exits(0).out()
    };
    let manual = include_str!("../../docs/clients.md").replace(":8081", &format!(":{}", node.port));
    let (_, section) = manual.split_once("## Generated clients").expect("the section");
    let block = |language: &str| {
        let (_, rest) = section.split_once(&format!("```{language}\n")).expect(language);
        rest.split_once("```").expect("its end").0.trim_end()
    };

    // The generator only warns about an operation that it leaves out.
    run("bash", &["-c", &format!("{} --fail-on-warning", block("bash"))]);
    assert_eq!(
        run("python3", &["-c", block("python")]),
        "Alice\nnot_found\n{'user:1': 'Alice', 'user:2 é': 'Alice'}\n{'user:3': 'Alice'}\n"
    );
    let script = format!("{ROOT}/tests/node/clients/with_generated.py");
    run("python3", &[&script, &format!("http://localhost:{}", node.port)]);
}
