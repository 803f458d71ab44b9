module my-key-store/sdk

go 1.24
