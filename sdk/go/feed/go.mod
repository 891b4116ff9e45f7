module tribune.example/feed

go 1.23
