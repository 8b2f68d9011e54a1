//! Pure. The flags and the help text of `kvstore import`.

use super::{CONSISTENCY, TOKEN_NOTE, bulk_command};
use crate::cli::args::flag::{Flag, Syntax, flag, switch};

pub(super) fn syntax() -> Syntax {
    let own = Syntax {
        usage: vec![("kvstore import [flags] [URL..] [FILE]", ""), ("kvstore import [flags] -from SOURCE [URL..]", "")],
        about: "Stores the rows of FILE or of standard input as new writes. It stops at the first bad row, and says how \
                to resume. It recognises an export, other JSON rows with the fields key and value, the body of /batch, \
                and CSV with those columns. With -key, it reads JSON objects or CSV with any fields. With -from, it \
                copies a running Redis, Valkey or etcd.",
        flags: [row_flags(), source_flags()].concat(),
        ..Syntax::default()
    };
    let notes = vec![
        "To move in: start -follow, stop the source's writers, run -compare, stop the follower, and only then let \
         the application write to kvstore.",
        TOKEN_NOTE,
        "Exit codes: 0 done, 1 done except for what is reported as left out, or -compare has found differences, \
         2 usage, 3 not done or only partly done, 4 unknown: some rows may be stored, and were not sent again",
    ];
    Syntax { notes, ..bulk_command(own, switch("q", "print no progress")) }
}

fn row_flags() -> Vec<Flag> {
    vec![
        flag(
            "key",
            "field",
            "",
            "store each record as JSON, under the text or number in this field, such as id or user.id",
        )
        .single_valued(),
        flag("prefix", "prefix", "", "with -key or -from: put this before each key").single_valued(),
        flag(
            "format",
            "name",
            "",
            "ndjson, array, batch, csv, tsv (without quoting), or object for a plain object as /scan returns it [auto]",
        ),
        flag(
            "if",
            "condition",
            "",
            "\"absent\": do not overwrite existing values; much slower, because each row needs a request",
        )
        .single_valued(),
        flag("rate", "number", "", "store at most this many rows a second, to leave the nodes time for other clients"),
        flag("ttl", "duration", "", "rows without an expiry of their own expire after this time, such as 12h"),
        switch("dry-run", "store nothing, and report all that cannot be imported"),
        flag("rejects", "file", "", "write what cannot be imported to this new file, and go on with the rest")
            .single_valued(),
        flag("skip", "number", "", "skip this many lines of NDJSON, or this many rows of another format"),
        switch("partial", "accept an incomplete export, whose last line with the row count is missing or wrong"),
        switch(
            "force",
            "accept probable mistakes: a -key that is not unique, CSV rows that look like a header or like several rows, and unknown CSV columns or rows above the header, which are left out; with -follow, keys beside an earlier copy that the source lacks, and a Redis that hides its settings",
        ),
        flag("w", "number", "", "number of replicas that must store each write [a majority]"),
        CONSISTENCY,
    ]
}

fn source_flags() -> Vec<Flag> {
    vec![
        flag(
            "from",
            "source",
            "",
            "redis://[USER@]HOST[:PORT][/DATABASE] or etcd://[USER@]HOST[:PORT]; rediss:// and etcds:// use TLS",
        )
        .repeatable(),
        flag("from-prefix", "prefix", "", "read only the source's keys with this prefix").single_valued(),
        flag("from-password-file", "file", "", "the file with the source's password [the variable SOURCE_PASSWORD]"),
        flag("from-ca-file", "file", "", "the authorities that may issue the source's certificate [the system's]"),
        flag("from-cert-file", "file", "", "the client certificate to present to the source"),
        flag("from-key-file", "file", "", "the key of that certificate"),
        switch("follow", "with -from: keep the copy current until Ctrl-C, including deletions"),
        switch("compare", "with -from: store nothing, and list the keys that are missing, different or extra"),
    ]
}
