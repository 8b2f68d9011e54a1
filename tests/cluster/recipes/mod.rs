//! Every shell block in `docs` and `deploy` runs twice in a row on real nodes, must fail when one of its steps fails,
//! and must fire no alert. `pages` lists the blocks, with the reason for each one that cannot run.

mod blocks;
mod pages;
mod recipe;
mod sandbox;
mod tutorial;

use self::pages::PAGES;
use self::recipe::{Kind, Recipe, find};
use self::sandbox::Sandbox;
use crate::cluster::alerts::promtool::{self, Workload};

/// Blocks of one page that run one after the other in one sandbox.
struct Page {
    path: &'static str,
    /// How many nodes run, from port 8081 on, with their data in `data/node1` and so on.
    nodes: u16,
    recipes: &'static [Recipe],
}

impl Page {
    fn start(&self) -> Option<Sandbox> {
        let mut sandbox = Sandbox::open()?;
        sandbox.run_ok(match self.nodes {
            0 => "",
            1 => "start_node 1",
            _ => "for number in 1 2 3; do start_member $number & done; wait",
        });
        Some(sandbox)
    }

    /// Waits until the nodes are ready and reach each other, and returns their metrics.
    fn scrape(&self, sandbox: &mut Sandbox) -> Vec<String> {
        let page = |port| {
            let url = format!("localhost:{port}/metrics?format=prometheus");
            sandbox.run_ok(&format!("retry is_settled {port}; curl -fsS '{url}'"))
        };
        (8081..8081 + self.nodes).map(page).collect()
    }

    fn run(&self) {
        let Some(mut sandbox) = self.start() else {
            return;
        };
        let blocks = blocks::all();
        let sandbox = &mut sandbox;
        let mut workloads = Vec::new();
        for recipe in self.recipes {
            let name = format!("{}:{}", self.path, find(&blocks, self.path, recipe.with).line);
            let is_installed = format!("PATH=$REAL_PATH hash {}", recipe.needs);
            if !sandbox.run(&is_installed).succeeded {
                println!("skipped: {name} needs {}", recipe.needs);
                continue;
            }
            let script = recipe.script(&blocks, self.path);
            sandbox.run_ok(recipe.prepare);
            let before = self.scrape(sandbox);
            let steps = recipe.run_twice(sandbox, &script);
            match recipe.kind {
                Kind::Stubbed(why) | Kind::NotRun(why) => println!("not run: {name} {why}"),
                // A block that shows a failed write would rightly fire an alert if it ran every minute.
                _ if self.nodes == 0 || recipe.errors.contains(&503) => {}
                _ => workloads.push(Workload::without_alerts(&name, before, self.scrape(sandbox))),
            }
            recipe.fail_each_step(sandbox, &script, steps);
        }
        promtool::check(&workloads);
    }
}

/// These pages have tests of their own, so that they run side by side.
const SEPARATE: [&str; 8] = [
    "docs/api.md",
    "docs/backup.md",
    "docs/cluster.md",
    "docs/members.md",
    "docs/history.md",
    "docs/commands.md",
    "docs/conditions.md",
    "docs/undo.md",
];

fn run_pages(is_wanted: impl Fn(&str) -> bool) {
    let wanted = PAGES.iter().filter(|page| is_wanted(page.path));
    wanted.for_each(Page::run);
}

#[test]
fn every_shell_block_is_listed() {
    let blocks = blocks::all();
    let mut unlisted: Vec<_> = blocks.iter().collect();
    for page in PAGES {
        for recipe in page.recipes {
            let block = find(&blocks, page.path, recipe.with);
            unlisted.retain(|other| *other != block);
        }
    }
    let file = "tests/cluster/recipes/pages.rs";
    assert!(unlisted.is_empty(), "add to {file}: {unlisted:#?}");
}

#[test]
#[ignore = "long run"]
fn a_reader_follows_the_api_page() {
    run_pages(|path| path == SEPARATE[0]);
}

#[test]
#[ignore = "long run"]
fn a_reader_follows_the_backup_page() {
    run_pages(|path| path == SEPARATE[1]);
}

#[test]
#[ignore = "long run"]
fn a_reader_follows_the_cluster_page() {
    run_pages(|path| path == SEPARATE[2]);
}

#[test]
#[ignore = "long run"]
fn a_reader_follows_the_members_page() {
    run_pages(|path| path == SEPARATE[3]);
}

#[test]
#[ignore = "long run"]
fn a_reader_follows_the_history_page() {
    run_pages(|path| path == SEPARATE[4] || path == SEPARATE[7]);
}

#[test]
#[ignore = "long run"]
fn a_reader_follows_the_commands_and_conditions_pages() {
    run_pages(|path| SEPARATE[5..].contains(&path));
}

#[test]
#[ignore = "long run"]
fn a_reader_follows_the_other_pages() {
    run_pages(|path| !SEPARATE.contains(&path));
}

/// Runs `script` on three members, where `example1`, `example2` and so on run the blocks that contain `examples`.
fn run_with_examples(path: &'static str, examples: &[&str], script: &str) -> Option<String> {
    let page = Page { path, nodes: 3, recipes: &[] };
    let mut sandbox = page.start()?;
    let blocks = blocks::all();
    let mut functions = String::new();
    for (number, example) in (1..).zip(examples) {
        let block = &find(&blocks, path, example).script;
        functions += &format!("example{number}() {{\n{block}}} >/dev/null 2>&1\n");
    }
    let before = page.scrape(&mut sandbox);
    let output = sandbox.run_ok(&format!("{functions}{script}"));
    let after = page.scrape(&mut sandbox);
    promtool::check(&[Workload::without_alerts(path, before, after)]);
    Some(output)
}

/// The page itself shows each example with one client only.
#[test]
#[ignore = "long run"]
fn clients_compete_for_the_lock_the_counter_and_the_election_of_the_manual() {
    let script = r#"kvstore put lock you
        example1 || echo "busy $?"
        for _ in 1 2 3 4 5; do example2 || echo "not added" & done; wait
        kvstore get visits; echo
        example3
        stand ada
        stand bob || echo "follows $?"
        stand ada && kvstore get leader"#;
    let examples = ["lock?if=absent", "add_one() {", "stand() {"];
    if let Some(output) = run_with_examples("docs/conditions.md", &examples, script) {
        assert_eq!(output, "busy 22\n5\nfollows 1\nada");
    }
}

#[test]
#[ignore = "long run"]
fn the_leader_of_the_manual_keeps_its_lease_after_a_failed_call_and_a_lost_answer() {
    // A call in a subshell renews the lease, but the candidate never learns the new version.
    let script = r#"example1
        stand ada
        KVSTORE_URL=localhost:1 stand ada 2>/dev/null || echo "failed $?"
        stand ada || echo "locked out after a failure"
        (stand ada) || echo "not renewed"
        stand ada || echo "locked out after a lost answer"
        stand bob || echo "follows $?""#;
    if let Some(output) = run_with_examples("docs/conditions.md", &["stand() {"], script) {
        assert_eq!(output, "failed 3\nfollows 1\n");
    }
}

#[test]
#[ignore = "long run"]
fn the_examples_for_users_of_etcd_and_redis_are_refused_as_their_page_says() {
    let script = r#"example1
        example1 || echo "claimed $?"
        kvstore incr -by 97 -ttl 1h rate/ada >/dev/null
        for _ in 1 2 3 4 5; do example2 || echo "limited $?" & done; wait
        kvstore put price/book 12; kvstore put stock/book 5
        example3
        example3 || echo "ordered $?"
        kvstore get stock/book"#;
    let examples = ["claims/42", "/incr?", "kvstore txn"];
    if let Some(output) = run_with_examples("docs/from-etcd-and-redis.md", &examples, script) {
        assert_eq!(output, "claimed 1\nlimited 22\nlimited 22\nordered 1\n4");
    }
}
