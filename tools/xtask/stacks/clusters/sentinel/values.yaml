image: clusters
env: { SETTING: "1111" }
