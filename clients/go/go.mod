module kvstore

go 1.23
