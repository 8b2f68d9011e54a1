//! Pure. The help texts of the client commands, as `kvstore get -help` prints them.

use super::Command;

/// Returns the complete help text of a command.
pub(super) fn usage(command: Command) -> String {
    let common = match command {
        Command::Export | Command::Import | Command::Backup => BULK_OPTIONS,
        Command::Watch => WATCH_OPTIONS,
        Command::Cluster => "",
        _ => COMMON_OPTIONS,
    };
    format!("Usage: {}\n{common}", specific_usage(command))
}

/// Returns the part of the help text that is specific to the command.
fn specific_usage(command: Command) -> &'static str {
    match command {
        Command::Get => {
            "kvstore get [flags] KEY\n\n\
             Prints the value of a key, byte for byte. A newline is added only on a terminal.\n\n\
             \x20 -version      print the version instead of the value, or \"absent\" if the key has no value\n\
             \x20 -after V      read version V or a newer one, whatever -r is; \"absent\" accepts any version\n"
        }
        Command::Put => {
            "kvstore put [flags] KEY [VALUE]\n\n\
             Stores a value, which may contain any bytes. Without VALUE, it is read from standard input.\n\n\
             \x20 -ttl 30s      the value expires after this time\n\
             \x20 -if C         write only if C holds: absent, present, or the key's current version; any always holds\n\
             \x20 -version      print the version that was written\n"
        }
        Command::Del => {
            "kvstore del [flags] KEY..\n       \
             kvstore del [flags] -prefix P\n\n\
             Deletes keys. It is not an error if a key does not exist.\n\n\
             \x20 -prefix P     delete all keys that begin with P, as a majority of replicas lists them; asks on a terminal\n\
             \x20 -if C         delete one KEY, and only if C holds: present, or the key's current version\n\
             \x20 -yes          do not ask for confirmation\n"
        }
        Command::Scan => {
            "kvstore scan [flags] [PREFIX]\n\n\
             Prints keys and values in byte order, one line of JSON each: {\"key\":\"a\",\"value\":\"1\"}. A value that is not\n\
             text is printed in the field \"base64\" instead of \"value\".\n\n\
             \x20 -keys         print only the keys, one per line, unescaped\n\
             \x20 -limit N      print at most N keys\n\
             \x20 -start K      start at this key\n\
             \x20 -end K        end at this key, inclusive\n\
             \x20 -reverse      print the same range in descending order\n"
        }
        Command::Watch => WATCH,
        Command::Export => EXPORT,
        Command::Import => IMPORT,
        Command::Backup => BACKUP,
        Command::Cluster => CLUSTER,
    }
}

const WATCH: &str = "kvstore watch [flags] [PREFIX]\n\n\
    Prints the current keys between {\"state\":\"begin\"} and {\"state\":\"end\"}, then every change, one line of JSON each. If the\n\
    stream breaks, it reconnects until a node answers, and then resumes or prints the current keys again.\n\n\
    \x20 -key K        watch only this key, instead of a PREFIX\n\
    \x20 -state no     do not print the current keys first\n\
    \x20 -after NEXT   resume from the last \"next\" token that an earlier run printed\n";

const WATCH_OPTIONS: &str = "\
    \x20 -url U[,U]    nodes to connect to, one at a time [KVSTORE_URL, or the node that is configured here]\n\
    \x20 -timeout 5s   how long to wait for an overdue line before reconnecting\n\
    \x20 -q            print no warnings, errors or hints\n\n\
    The token is taken from CLIENT_TOKEN or CLIENT_TOKEN_FILE.\n\n\
    Exit codes: 0 the output was closed, 2 usage, 3 refused, or no answer at the start\n";

const EXPORT: &str = "kvstore export [flags] [URL..] > FILE\n\n\
    Prints all rows in byte order, one line of JSON each, then a line with the row count. kvstore import reads this format.\n\n\
    \x20 -dir D        read a backup or a stopped node's directory instead; give a cluster backup, or one -dir per member\n\
    \x20 -partial      with -dir: continue even if the directories may not cover all keys\n\
    \x20 -as-of-backup with -dir: also print the values that have expired since the backup was made\n\
    \x20 -prefix P     export only keys that begin with P\n\
    \x20 -start K      start at this key\n\
    \x20 -end K        end at this key, inclusive\n\
    \x20 -continue F   complete the file F of an interrupted export instead of printing; use the same flags\n\
    \x20 -r N          number of replicas to read [a majority]\n";

const IMPORT: &str = "kvstore import [flags] [URL..] [FILE]\n\n\
    Stores the rows of FILE or of standard input as new writes. It stops at the first bad row, and says how to resume.\n\
    It recognises an export, a JSON array of rows, the body of /batch, and CSV with the columns key and value.\n\n\
    \x20 -format F     ndjson, array, batch, csv, or object for a plain object as /scan returns it [auto]\n\
    \x20 -if absent    do not overwrite existing values; much slower, because each row needs its own request\n\
    \x20 -skip N       skip the first N lines of an export, or the first N rows of another format\n\
    \x20 -partial      accept an incomplete export, whose last line with the row count is missing or wrong\n\
    \x20 -w N          number of replicas that must store each write [a majority]\n";

const BACKUP: &str = "kvstore backup [flags] -to DIR [URL]\n       \
    kvstore backup [flags] NAME [URL..]\n\n\
    With -to or -into, finds all members through the URL, then downloads and verifies a backup of each while they serve.\n\
    kvstore restore restores it. With NAME, each named node only copies its data to backups/NAME in its data directory.\n\n\
    \x20 -to DIR       store the backup in this new directory, which appears when the backup is complete\n\
    \x20 -into DIR     store it in a subdirectory of DIR that is named after the time; DIR/latest links to it\n\
    \x20 -keep N       with -into: afterwards, remove the oldest backups in DIR until N are left\n\
    \x20 -rm           remove the backup NAME from the nodes; exit code 1 if it does not exist\n\
    \x20 -list         without NAME: list the backups on the nodes\n";

const CLUSTER: &str = "kvstore cluster [flags]\n       \
    kvstore cluster [flags] add NAME..           add nodes that were started with -join\n       \
    kvstore cluster [flags] remove NAME..        remove members, after they have streamed their rows to the others\n       \
    kvstore cluster [flags] replace NAME [NEW]   refill a member that has an empty disk, or replace it with NEW\n       \
    kvstore cluster [flags] set NAME=VALUE..     n=5, virtual-nodes=128, zone:HOST:PORT=east\n       \
    kvstore cluster [flags] cancel               cancel the change in progress\n\n\
    Shows the members, or changes them while the cluster serves. A change prints its plan, then its progress until it ends.\n\
    A NAME is host:port, as in -peers.\n\n\
    \x20 -json         print the full cluster status as JSON\n\
    \x20 -dry-run      print the plan and change nothing\n\
    \x20 -lost         the disks of the removed or replaced members are permanently lost; asks first on a terminal\n\
    \x20 -yes          do not ask for confirmation\n\
    \x20 -force        continue even if disk space is short, or some keys have no other replica\n\
    \x20 -detach       exit once the change is decided; the change continues, as it does after Ctrl-C\n\
    \x20 -at U[,U]     nodes to connect to, the same as -url [KVSTORE_URL, or the node that is configured here]\n\
    \x20 -timeout 60s  how long to wait for an answer\n\
    \x20 -q            print no progress, errors or hints; check the exit code\n\n\
    The token is taken from ADMIN_TOKEN or CLIENT_TOKEN, or from ADMIN_TOKEN_FILE or CLIENT_TOKEN_FILE.\n\n\
    Exit codes: 0 done, 1 refused or not done, 2 usage, 3 no node reached";

const BULK_OPTIONS: &str = "\
    \x20 -url U[,U]    the same as URL.. [KVSTORE_URL, or the node that is configured here]\n\
    \x20 -timeout 60s  how long to wait for an answer; export and import also retry a failed request for this long\n\
    \x20 -q            print no progress, errors or hints; check the exit code\n\n\
    The token is taken from CLIENT_TOKEN or CLIENT_TOKEN_FILE.\n\n\
    Exit codes: 0 done, 2 usage, 3 not done or only partly done, 4 unknown: the last request may have been applied\n";

const COMMON_OPTIONS: &str = "\
    \x20 -url U[,U]    nodes to connect to [KVSTORE_URL, or the node that is configured here]. If one is silent or answers\n\
    \x20               503, the next is tried; for a write, only if it was certainly not applied or -if names a version\n\
    \x20 -w N          number of replicas that must store a write [the node's setting]\n\
    \x20 -r N          number of replicas that must answer a read [the node's setting]\n\
    \x20 -timeout 5s   how long to wait for an answer\n\
    \x20 -q            print no errors, hints or counts; check the exit code\n\n\
    Put -- before a KEY or VALUE that begins with a dash. The token is taken from CLIENT_TOKEN or CLIENT_TOKEN_FILE.\n\n\
    Exit codes: 0 done or found, 1 not found or -if is false, 2 usage, 3 not done (refused, or no answer),\n\
    4 unknown: the write may have been applied\n";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::golden;

    #[test]
    fn golden_help() {
        for command in Command::ALL {
            let file = format!("help/{}.txt", command.name());
            golden::check(&file, &usage(command));
        }
    }
}
