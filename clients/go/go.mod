module kvstore.example/kvstore

go 1.23
