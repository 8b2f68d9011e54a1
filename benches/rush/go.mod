module rush

go 1.23

require kvstore v0.0.0

replace kvstore => ../../clients/go
