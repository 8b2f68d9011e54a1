module rush

go 1.23

require kvstore.example/kvstore v0.0.0

replace kvstore.example/kvstore => ../../clients/go
