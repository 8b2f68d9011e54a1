//! Pure. The flags and help texts of the client commands.

mod import;

use super::Command;
use crate::cli::args::flag::{Flag, HELP, Operands, Syntax, flag, switch};

/// Returns the command line of a client command.
pub(in crate::cli) fn syntax(command: Command) -> Syntax {
    let mut syntax = match command {
        Command::Get => key_command(get()),
        Command::Put => key_command(put()),
        Command::Del => key_command(del()),
        Command::Scan => key_command(scan()),
        Command::Ls => key_command(ls()),
        Command::Du => du(),
        Command::History => history(),
        Command::Revert => revert(),
        Command::Incr => incr(),
        Command::Expire => key_command(expire()),
        Command::Txn => txn(),
        Command::Lock => lock(),
        Command::Watch => watch(),
        Command::Export => bulk_command(export(), NO_PROGRESS),
        Command::Import => import::syntax(),
        Command::Backup => bulk_command(backup(), NO_PROGRESS),
        Command::Compact => compact(),
        Command::Repair => repair(),
        Command::Config => config(),
        Command::Top => top(),
        Command::Cluster => cluster(),
    };
    // Every command accepts these flags, but lists only those that matter to it.
    for name in ["w", "r", "consistency"] {
        if syntax.flags.iter().all(|flag| flag.name != name) {
            syntax.flags.push(flag(name, "value", "", ""));
        }
    }
    syntax.flags.push(HELP);
    syntax.operands = Operands::Bytes;
    syntax
}

const PREFIX: Flag = flag("prefix", "prefix", "", "the same as PREFIX").single_valued();
const START: Flag = flag("start", "key", "", "start at this key").single_valued();
const END: Flag = flag("end", "key", "", "end at this key, inclusive").single_valued();
const AS_OF: Flag =
    flag("as-of", "time", "", "read a snapshot from history: 2026-03-01T09:30:00Z, -10m, a version, or now")
        .single_valued();
const DELIMITER: Flag = flag("delimiter", "text", "/", "the text that separates the levels of a key");
const CONSISTENCY: Flag = flag(
    "consistency",
    "level",
    "",
    "instead of a number of replicas: one, quorum, all, or local_quorum for a majority in the node's zone",
);
const YES: Flag = switch("yes", "do not ask for confirmation");
const NO_PROGRESS: Flag = switch("q", "print no progress, errors or hints; check the exit code");
const URLS: Flag = flag("url", "url,..", "", "the same as URL.. [KVSTORE_URL, or the node that is configured here]");
const URLS_IN_TURN: Flag =
    flag("url", "url,..", "", "nodes to connect to, one at a time [KVSTORE_URL, or the node that is configured here]");
const ADMIN_TOKEN_NOTE: &str =
    "The token is taken from ADMIN_TOKEN or CLIENT_TOKEN, or from ADMIN_TOKEN_FILE or CLIENT_TOKEN_FILE.";
const TOKEN_NOTE: &str = "The token is taken from CLIENT_TOKEN or CLIENT_TOKEN_FILE.";

/// Adds what `get`, `put`, `del`, `scan` and `ls` share.
fn key_command(mut syntax: Syntax) -> Syntax {
    syntax.flags.extend([
        flag(
            "url",
            "url,..",
            "",
            "nodes to connect to [KVSTORE_URL, or the node that is configured here]. If one is silent or answers 503, \
             the next is tried; for a write, only if it was certainly not applied or -if names a version",
        ),
        flag("w", "number", "", "number of replicas that must store a write [the node's setting]"),
        flag("r", "number", "", "number of replicas that must answer a read [the node's setting]"),
        CONSISTENCY,
        flag("timeout", "duration", "5s", "how long to wait for an answer"),
        switch("q", "print no errors, hints or counts; check the exit code"),
    ]);
    syntax.notes = vec![
        "Put -- before a KEY or VALUE that begins with a dash.",
        TOKEN_NOTE,
        "Exit codes: 0 done or found, 1 not found or -if is false, 2 usage, 3 not done (refused, or no answer),\n\
         4 unknown: the write may have been applied",
    ];
    syntax
}

/// Adds what `export`, `import` and `backup` share.
fn bulk_command(mut syntax: Syntax, quiet: Flag) -> Syntax {
    syntax.flags.extend([
        URLS,
        // The default is long because a node may have to flush or compact first.
        flag(
            "timeout",
            "duration",
            "60s",
            "how long to wait for an answer; export and import also retry a refused request for this long",
        ),
        quiet,
    ]);
    syntax.notes = vec![
        TOKEN_NOTE,
        "Exit codes: 0 done, 2 usage, 3 not done or only partly done, 4 unknown: the last request may have been applied",
    ];
    syntax
}

fn get() -> Syntax {
    Syntax {
        usage: vec![("kvstore get [flags] KEY", "")],
        about: "Prints the value of a key, byte for byte. A newline is added only on a terminal.",
        flags: vec![
            switch("json", "print a line of JSON with the key, its value, its version and any expiry"),
            switch("version", "print the version instead of the value, or \"absent\" if the key has no value"),
            flag(
                "after",
                "version",
                "",
                "read this version or a newer one, whatever -r is; \"absent\" accepts any version",
            )
            .single_valued(),
            AS_OF,
        ],
        ..Syntax::default()
    }
}

fn put() -> Syntax {
    Syntax {
        usage: vec![("kvstore put [flags] KEY [VALUE]", "")],
        about: "Stores a value, which may contain any bytes. Without VALUE, it is read from standard input.",
        flags: vec![
            flag("ttl", "duration", "", "the value expires after this time, such as 30s; \"keep\" keeps the current expiry, and \"none\" overrides a prefix rule"),
            flag("if", "condition", "", "write only if the key is \"absent\", is \"present\", has this version, or is both (\"present,VERSION\"); \"any\" always holds").single_valued(),
            switch("version", "print the version that was written"),
        ],
        ..Syntax::default()
    }
}

fn del() -> Syntax {
    Syntax {
        usage: vec![("kvstore del [flags] KEY..", ""), ("kvstore del [flags] -prefix PREFIX", "")],
        about: "Deletes keys. It is not an error if a key does not exist.",
        flags: vec![
            flag("prefix", "prefix", "", "delete all keys with this prefix, as a majority of replicas lists them (in the zone, with local_quorum); asks on a terminal").single_valued(),
            flag("start", "key", "", "with -prefix: the lowest key to delete").single_valued(),
            flag("end", "key", "", "with -prefix: the highest key to delete").single_valued(),
            flag("if", "condition", "", "delete one KEY, and only if it is \"present\", has this version, or both (\"present,VERSION\")").single_valued(),
            switch("dry-run", "with -prefix: print the keys and their number, and delete nothing"),
            YES,
        ],
        ..Syntax::default()
    }
}

fn scan() -> Syntax {
    Syntax {
        usage: vec![("kvstore scan [flags] [PREFIX]", "")],
        about: "Prints keys and values in byte order, one line of JSON each: {\"key\":\"a\",\"value\":\"1\"}. A value \
                that is not text is printed in the field \"base64\" instead of \"value\".",
        flags: vec![
            PREFIX,
            switch(
                "keys",
                "print only the keys, one per line; one with a line break or a leading quote as a JSON string",
            ),
            switch("count", "print only the number of keys"),
            flag("limit", "number", "", "print at most this many keys"),
            START,
            END,
            AS_OF,
            switch("reverse", "print the same range in descending order"),
        ],
        ..Syntax::default()
    }
}

fn ls() -> Syntax {
    Syntax {
        usage: vec![("kvstore ls [flags] [PREFIX]", "")],
        about: "Prints one level of keys in byte order, one per line, as scan -keys does. Keys that contain the delimiter after \
                PREFIX are printed once, up to and including the delimiter: kvstore ls a/ prints a/b/ for a/b/1 and \
                a/b/2.",
        flags: vec![
            PREFIX,
            DELIMITER,
            flag("limit", "number", "", "print at most this many lines"),
            START,
            END,
            AS_OF,
            switch("reverse", "print the same range in descending order"),
        ],
        ..Syntax::default()
    }
}

fn du() -> Syntax {
    Syntax {
        usage: vec![("kvstore du [flags] [PREFIX]", "")],
        about: "Prints the number of keys and the size of their values for each common prefix one level below PREFIX, \
                largest first. Each value counts once, uncompressed.",
        flags: vec![
            PREFIX,
            DELIMITER,
            flag("largest", "number", "", "instead, print this many keys with the largest values, from all levels"),
            switch("json", "print one line of JSON for each prefix or key, with the exact bytes"),
            flag(
                "url",
                "url,..",
                "",
                "nodes to connect to; if one is silent or answers 503, the next is tried [KVSTORE_URL, or the node that is configured here]",
            ),
            flag("r", "number", "", "number of replicas to read [the node's setting]"),
            CONSISTENCY,
            flag("timeout", "duration", "60s", "how long to wait for each answer"),
            NO_PROGRESS,
        ],
        notes: vec![TOKEN_NOTE, "Exit codes: 0 done, 2 usage, 3 refused, or no answer"],
        ..Syntax::default()
    }
}

fn history() -> Syntax {
    Syntax {
        usage: vec![("kvstore history [flags] KEY", "")],
        about: "Prints the values and deletions of a key that has history, newest first, one line of JSON each.",
        flags: vec![
            flag("limit", "number", "", "print at most this many lines"),
            URLS_IN_TURN,
            flag("timeout", "duration", "60s", "how long to wait for each answer"),
            switch("q", "print no errors or hints; check the exit code"),
        ],
        notes: vec![TOKEN_NOTE, "Exit codes: 0 done, 1 the list is empty, 2 usage, 3 refused, or no answer"],
        ..Syntax::default()
    }
}

fn revert() -> Syntax {
    Syntax {
        usage: vec![
            ("kvstore revert [flags] -to TIME KEY", ""),
            ("kvstore revert [flags] -to TIME -prefix PREFIX", ""),
        ],
        about: "Makes keys that have history what they were at TIME. It writes back changed and deleted values with \
                their expiry, and deletes newer keys. It can be repeated with the absolute times that it prints.",
        flags: vec![
            flag("to", "time", "", "the time to go back to: 2026-03-01T09:30:00Z, -15m, or a version").single_valued(),
            flag("until", "time", "", "spare and list the keys that were written after this time").single_valued(),
            flag("prefix", "prefix", "", "revert all keys with this prefix").single_valued(),
            switch("partial", "skip and list the parts of the prefix that have no history at that time"),
            switch("dry-run", "list what would change, and write nothing"),
            URLS_IN_TURN,
            flag("timeout", "duration", "60s", "how long to wait for an answer, and to retry a request"),
            NO_PROGRESS,
        ],
        notes: vec![
            TOKEN_NOTE,
            "Exit codes: 0 done, 1 done except for keys that were written meanwhile, 2 usage,\n\
             3 not done or only partly done, 4 also, the last writes may have been applied",
        ],
        ..Syntax::default()
    }
}

fn incr() -> Syntax {
    let mut syntax = key_command(Syntax {
        usage: vec![("kvstore incr [flags] KEY", "")],
        about: "Adds to a decimal 64-bit integer atomically, and prints the result. A key without a value counts as 0.",
        flags: vec![
            flag("by", "number", "1", "the amount to add, which may be negative"),
            flag("min", "number", "", "do nothing if the result would be below this"),
            flag("max", "number", "", "do nothing if the result would be above this"),
            flag("ttl", "duration", "", "a key that this creates expires after this time; an existing expiry is kept"),
        ],
        ..Syntax::default()
    });
    syntax.notes = vec![
        "Put -- before a KEY that begins with a dash.",
        TOKEN_NOTE,
        "Exit codes: 0 done, 1 beyond -min or -max, 2 usage, 3 not done (refused, not an integer, or no answer),\n\
         4 unknown: the increment may have been applied, and was not sent again",
    ];
    syntax
}

fn expire() -> Syntax {
    Syntax {
        usage: vec![("kvstore expire [flags] KEY TTL", "")],
        about: "Makes a key expire after TTL, such as 30m, and keeps its value. The TTL \"none\" removes the expiry.",
        flags: vec![
            flag("if", "condition", "", "change the expiry only if the key has this version").single_valued(),
            switch("version", "print the version that was written"),
        ],
        ..Syntax::default()
    }
}

fn txn() -> Syntax {
    Syntax {
        usage: vec![("kvstore txn [flags] < FILE", "")],
        about: "Applies all items of a transaction or none, and prints their results as JSON. The input is the body of \
                POST /txn: {\"items\":[{\"key\":\"a\",\"by\":-5,\"min\":0},{\"key\":\"b\",\"by\":5}]}. An item has \
                value, base64, delete or by, or else reads its key; any item may have an if.",
        flags: vec![
            URLS_IN_TURN,
            flag("w", "number", "", "number of replicas needed for each key [at least a majority]"),
            flag("consistency", "level", "", "instead of -w: quorum or all"),
            // The default leaves the node time to retry conflicts.
            flag("timeout", "duration", "30s", "how long to wait for an answer"),
            switch("q", "print no errors or hints; check the exit code"),
        ],
        notes: vec![
            TOKEN_NOTE,
            "Exit codes: 0 done, 1 a condition or a bound is false, 2 usage, 3 not done (refused, or no answer),\n\
             4 unknown: the transaction may have been applied, and was not sent again",
        ],
        ..Syntax::default()
    }
}

fn lock() -> Syntax {
    Syntax {
        usage: vec![("kvstore lock [flags] NAME -- COMMAND..", "")],
        about: "Waits for the lock NAME, which is a key, and runs the command with the fencing token in KVSTORE_FENCE. \
                Renews the lease meanwhile, and releases the lock afterwards. If the lease cannot be renewed, or this \
                program is killed, the command and its children get SIGTERM and then SIGKILL before another holder can \
                start.",
        flags: vec![
            flag(
                "ttl",
                "duration",
                "15s",
                "length of the lease, at least 2s; the lock of a dead holder is free after this time",
            ),
            flag("wait", "duration", "", "give up if the lock is not free within this time; 0 tries once [no limit]"),
            flag("token-file", "path", "", "a token for the lock alone, whose rate the command cannot use up"),
            URLS_IN_TURN,
            flag("timeout", "duration", "5s", "how long to wait for an answer"),
            switch("q", "print no warnings, errors or hints"),
        ],
        notes: vec![
            TOKEN_NOTE,
            "Exit codes: that of the command, or 128+N after signal N; 1 not acquired, 2 usage, 3 refused, or no answer,\n\
             4 the lease was lost, 126 the command cannot be run, 127 it does not exist",
        ],
        ..Syntax::default()
    }
}

fn watch() -> Syntax {
    Syntax {
        usage: vec![("kvstore watch [flags] [PREFIX]", "")],
        about: "Prints the current keys between {\"state\":\"begin\"} and {\"state\":\"end\"}, then every change, one \
                line of JSON each. If the stream breaks, it reconnects until a node answers, and then resumes or prints \
                the current keys again.",
        flags: vec![
            PREFIX,
            flag("key", "key", "", "watch only this key, instead of a PREFIX").single_valued(),
            flag("state", "yes|no", "yes", "whether to print the current keys first"),
            flag("after", "token", "", "resume from the last \"next\" token that an earlier run printed")
                .single_valued(),
            flag(
                "failover",
                "duration",
                "",
                "how long to wait for a replica that is down, before starting over with another",
            ),
            URLS_IN_TURN,
            flag("timeout", "duration", "5s", "how long to wait for an overdue line before reconnecting"),
            switch("q", "print no warnings, errors or hints"),
        ],
        notes: vec![TOKEN_NOTE, "Exit codes: 0 the output was closed, 2 usage, 3 refused, or no answer at the start"],
        ..Syntax::default()
    }
}

fn export() -> Syntax {
    Syntax {
        usage: vec![("kvstore export [flags] [URL..] > FILE", "")],
        about: "Prints all rows in byte order, one line of JSON each, then a line with the row count. kvstore import \
                reads this format.",
        flags: vec![
            flag(
                "dir",
                "dir",
                "",
                "read a backup or a stopped node's directory instead; give a cluster backup, or one -dir per member",
            )
            .repeatable(),
            switch("partial", "with -dir: continue even without a majority of each key's replicas"),
            switch("as-of-backup", "with -dir: also print the values that have expired since the backup was made"),
            switch("keep-stale", "with -dir: also print the keys that only former replicas have, even deleted ones"),
            flag("prefix", "prefix", "", "export only keys with this prefix").single_valued(),
            START,
            END,
            AS_OF,
            flag(
                "continue",
                "file",
                "",
                "complete the file of an interrupted export instead of printing; use the same flags",
            ),
            switch("force", "with -continue: the first run had no -as-of, although the file does not record that"),
            flag("r", "number", "", "number of replicas to read [a majority]"),
            CONSISTENCY,
        ],
        ..Syntax::default()
    }
}

fn backup() -> Syntax {
    Syntax {
        usage: vec![("kvstore backup [flags] -to DIR [URL]", ""), ("kvstore backup [flags] NAME [URL..]", "")],
        about: "With -to or -into, finds all members through the URL, then downloads and verifies a backup of each while \
                they serve. kvstore restore restores it. With NAME, each named node only copies its data to \
                backups/NAME in its data directory.",
        flags: vec![
            flag("to", "dir", "", "store the backup in this new directory; - writes a tar archive to standard output")
                .single_valued(),
            flag(
                "into",
                "dir",
                "",
                "store it in a dated subdirectory, sharing files with earlier ones; <dir>/latest links to it",
            )
            .single_valued(),
            flag(
                "keep",
                "number",
                "",
                "with -into: afterwards, remove the oldest backups of this store until this many are left",
            ),
            switch("allow-down", "leave out members that are down, if a majority of the replicas of every key remains"),
            switch("rm", "remove the backup NAME from the nodes; exit code 1 if it does not exist"),
            switch("list", "without NAME: list the backups on the nodes"),
        ],
        ..Syntax::default()
    }
}

fn repair() -> Syntax {
    Syntax {
        usage: vec![("kvstore repair [flags] [URL..]", "")],
        about: "Makes each named node compare all its rows with the other replicas and send what they lack, one node at a time.",
        flags: vec![
            URLS,
            flag("timeout", "duration", "60s", "how long to wait for each answer; the repair may take longer"),
            NO_PROGRESS,
        ],
        notes: vec![
            "Name all members to repair the whole cluster. For the files of a stopped node, see kvstore salvage.",
            "A node continues if this command is interrupted, and starts over if it is repeated.",
            ADMIN_TOKEN_NOTE,
            "Exit codes: 0 done, 2 usage, 3 not done or only partly done",
        ],
        ..Syntax::default()
    }
}

fn config() -> Syntax {
    Syntax {
        usage: vec![("kvstore config [flags] [URL..]", "")],
        about: "Shows each setting in force and its source, but no secret. With several nodes, * marks what differs.",
        flags: vec![
            switch("json", "print JSON"),
            URLS,
            flag("timeout", "duration", "10s", "how long to wait for each answer"),
            NO_PROGRESS,
        ],
        notes: vec![ADMIN_TOKEN_NOTE, "Exit codes: 0 all nodes have answered, 2 usage, 3 some have not"],
        ..Syntax::default()
    }
}

fn compact() -> Syntax {
    Syntax {
        usage: vec![("kvstore compact [flags] [URL..]", "")],
        about: "Frees the disk space of deleted, overwritten and expired values on each named node, one node at a time.",
        flags: vec![
            URLS,
            flag("timeout", "duration", "60s", "how long to wait for each answer; the compaction may take longer"),
            NO_PROGRESS,
        ],
        notes: vec![
            "A node keeps serving, and may rewrite all its data. It continues if this command is interrupted.",
            "Files that a backup on the node shares keep their space until that backup is removed.",
            ADMIN_TOKEN_NOTE,
            "Exit codes: 0 done, 2 usage, 3 not done or only partly done",
        ],
        ..Syntax::default()
    }
}

fn top() -> Syntax {
    Syntax {
        usage: vec![("kvstore top [flags] [URL..]", "")],
        about: "Shows the busiest keys and clients of the whole cluster in the last minute, every 2 s.",
        flags: vec![
            switch("once", "print the figures once and exit"),
            switch("json", "print them as one line of JSON"),
            flag("limit", "number", "10", "most keys, and most clients, to show"),
            URLS,
            flag("timeout", "duration", "5s", "how long to wait for an answer"),
            switch("q", "print no errors or hints; check the exit code"),
        ],
        notes: vec![
            "The figures are estimated from samples. A token with prefixes may not read them.",
            TOKEN_NOTE,
            "Exit codes: 0 done, 2 usage, 3 refused, or no answer",
        ],
        ..Syntax::default()
    }
}

fn cluster() -> Syntax {
    Syntax {
        usage: vec![
            ("kvstore cluster [flags] [status|list]", "show the members"),
            ("kvstore cluster [flags] add NAME..", "add nodes that were started with -join"),
            (
                "kvstore cluster [flags] remove NAME..",
                "remove members, after they have streamed their rows to the others",
            ),
            (
                "kvstore cluster [flags] replace NAME [NEW]",
                "refill a member that has an empty disk, or replace it with NEW",
            ),
            (
                "kvstore cluster [flags] set NAME=VALUE..",
                "change n=5, replicas=east:3,west:3, virtual-nodes=128 or zone:HOST:PORT=east",
            ),
            ("kvstore cluster [flags] cancel", "cancel the change in progress"),
        ],
        about: "Shows the members, or changes them while the cluster serves. A change prints its plan, then its progress \
                until it ends. A NAME is host:port, as in -peers. Settings may also follow add and remove.",
        flags: vec![
            switch("json", "print the full cluster status as JSON"),
            switch("dry-run", "print the plan and change nothing"),
            switch(
                "lost",
                "the disks of the removed or replaced members are permanently lost; asks first on a terminal",
            ),
            YES,
            switch("force", "continue even if disk space is short, or some keys have no other replica"),
            switch("detach", "exit once the change is decided; the change continues, as it does after Ctrl-C"),
            URLS_IN_TURN,
            flag("at", "url,..", "", "the same as -url"),
            flag("timeout", "duration", "60s", "how long to wait for an answer"),
            NO_PROGRESS,
        ],
        notes: vec![ADMIN_TOKEN_NOTE, "Exit codes: 0 done, 1 refused or not done, 2 usage, 3 no node reached"],
        subcommands: &["status", "list", "add", "remove", "replace", "set", "cancel"],
        ..Syntax::default()
    }
}
