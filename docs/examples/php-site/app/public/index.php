<?php
// A list of uploaded files, with their names in MariaDB.
$db = new PDO('mysql:host=db;dbname=shop;charset=utf8mb4', 'shop', getenv('DB_PASSWORD'));
$db->exec('CREATE TABLE IF NOT EXISTS files (id CHAR(32) PRIMARY KEY, name TEXT)');

if ($_SERVER['REQUEST_METHOD'] === 'POST') {
    $id = bin2hex(random_bytes(16));
    if (!move_uploaded_file($_FILES['file']['tmp_name'] ?? '', __DIR__ . "/uploads/$id")) {
        http_response_code(400);
        exit("The upload failed.\n");
    }
    $db->prepare('INSERT INTO files VALUES (?, ?)')->execute([$id, $_FILES['file']['name']]);
}
?>
<!doctype html>
<title>Files</title>
<link rel="stylesheet" href="/static/site.css">
<form method="post" enctype="multipart/form-data">
  <input type="file" name="file"> <button>Upload</button>
</form>
<?php foreach ($db->query('SELECT id, name FROM files') as [$id, $name]): ?>
<p><a href="/uploads/<?= $id ?>"><?= htmlspecialchars($name) ?></a>
<?php endforeach ?>
